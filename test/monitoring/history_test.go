package monitoring

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestHistory follows the history of a volume through the loss of its primary, the return of that
// node, and the loss of quorum. The fourth node has no storage role and records nothing.
func TestHistory(t *testing.T) {
	t.Parallel()
	const step = time.Second
	env := []string{fmt.Sprint("BLOCKHOUSE_HISTORY_INTERVAL=", step)}
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.Env = env
	}
	c.Up()
	n1, n2, n3, host := c.Nodes[0], c.Nodes[1], c.Nodes[2], c.Add("host")
	host.WriteConfig("[roles]\nvoter = false\nstorage = false\n")
	host.Start()
	host.Join(n1)
	ctx := t.Context()
	target := n1.OpenTarget(ctx, "disks")
	var lun api.LUN
	for _, volume := range []string{"idle", "db"} {
		c.Wait("the LUN is created", time.Minute, func() (bool, string) {
			var err error
			lun, err = api.Post[api.LUN](ctx, n1.API(), api.PathLUNs, api.LUNCreate{Target: target, Volume: volume, Size: 8 << 20,
				LUN: -1, Replicas: 3, Node: "n3,n1,n2", RequestID: volume})
			return err == nil, fmt.Sprint(err)
		})
	}
	defer keepWriting(t, lun, n1, n2, n3)()

	await := func(what string, n *cluster.Node, query string, ok func(api.History) bool) (h api.History) {
		t.Helper()
		c.Wait(what, 2*time.Minute, func() (bool, string) {
			var err error
			if h, err = api.Get[api.History](ctx, n.API(), api.PathHistory+"?"+query); err == nil && ok(h) {
				return true, ""
			}
			time.Sleep(100 * time.Millisecond)
			return false, fmt.Sprint(err, cluster.JSON(h.Current), cluster.JSON(h.Failovers))
		})
		return h
	}
	positive := func(v *float64) bool { return v != nil && *v > 0 }
	busyAt := func(second int64) func(api.History) bool {
		return func(h api.History) bool {
			i := slices.Index(h.Series.Time, second-second%int64(h.Step.Seconds()))
			return i >= 0 && positive(h.Series.WriteIOPS[i])
		}
	}

	h := await("the writes appear", n1, "volume=db", func(h api.History) bool {
		return positive(h.Series.WriteIOPS[359]) && h.Series.Used[359] != nil && *h.Series.Used[359] > 0
	})
	s := h.Series
	before := s.Time[359]
	if perWrite := *s.WriteBytes[359] / *s.WriteIOPS[359]; perWrite < 3000 || perWrite > 5000 || *s.Size[359] != 8<<20 ||
		*s.WriteP50[359] <= 0 || *s.WriteP99[359] < *s.WriteP50[359] || s.WriteIOPS[0] != nil || h.Step != step {
		t.Errorf("the history of writes of 4 KiB is %s", cluster.JSON(h.Current))
	}
	await("the writes appear in the long range", host, "range=30d&volume=db", busyAt(before))
	// The sum of the cluster has a gap wherever one node was late, so any step may be the first.
	busy := func(h api.History) bool { return slices.ContainsFunc(h.Series.WriteIOPS, positive) }
	await("the writes appear in the sum", host, "range=1h", busy)
	c.Wait("the rates tell the busy volume from the idle one", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.VolumeRates]](ctx, host.API(), api.PathRates)
		return err == nil && len(l.Items) == 2 && l.Items[0].Name == "db" && positive(l.Items[0].WriteIOPS) &&
			l.Items[1].WriteIOPS != nil && *l.Items[1].WriteIOPS == 0, fmt.Sprint(err, cluster.JSON(l))
	})
	for query, want := range map[string]api.Code{"volume=nope": api.CodeNotFound, "node=nope": api.CodeNotFound,
		"range=2h": api.CodeUsage, "volume=db&node=n1": api.CodeUsage, "volume=": api.CodeUsage, "volumes=db": api.CodeUsage,
		"volume=db&volume=idle": api.CodeUsage} {
		for _, n := range []*cluster.Node{n2, host} {
			if _, err := api.Get[api.History](ctx, n.API(), api.PathHistory+"?"+query); err == nil || api.AsError(err).Code != want {
				t.Errorf("%s on %s: got %v, want %s", query, n.Name, err, want)
			}
		}
	}

	// On a busy machine, the primary may have moved away since the volume was created.
	c.Wait("n3 is the primary", time.Minute, func() (bool, string) {
		v, err := api.Get[api.Volume](ctx, n1.API(), api.PathVolumes+"/db")
		if err == nil && v.Primary != "n3" {
			_, err = api.Post[api.Volume](ctx, n1.API(), api.PathVolumes+"/db/handover", api.VolumeHandover{To: "n3"})
		}
		return err == nil && v.Primary == "n3" && v.Health == api.HealthOK, fmt.Sprint(err, cluster.JSON(v))
	})
	await("the writes appear on n3", host, "node=n3&range=24h", busy)
	n3.Kill()
	killed := time.Now().Unix()
	failedOver := func(h api.History) bool {
		return slices.ContainsFunc(h.Failovers, func(f api.HistoryFailover) bool {
			return f.Volume == "db" && f.From == "n3" && f.To != "n3" && f.Failure && f.Time.Unix() >= killed
		})
	}
	var during int64 // a step in which n3 was down
	await("the history continues on the new primary", n1, "volume=db", func(h api.History) bool {
		during = h.Series.Time[359]
		return failedOver(h) && busyAt(before)(h) && during > killed && busyAt(during)(h)
	})
	// The pause of a failure includes its detection, and the pause of a handover has none.
	var db api.Volume
	c.Wait("the pause is longer than the takeover", time.Minute, func() (bool, string) {
		db, _ = api.Get[api.Volume](ctx, n1.API(), api.PathVolumes+"/db")
		h, err := api.Get[api.History](ctx, n1.API(), api.PathHistory+"?volume=db")
		return err == nil && db.Failover > 0 && h.LongestFailover != nil && h.LongestFailover.Pause > db.Failover,
			fmt.Sprint(err, db.Failover, cluster.JSON(h.Failovers))
	})
	asked := time.Now().Truncate(time.Millisecond)
	c.Wait("the volume is handed over", time.Minute, func() (bool, string) {
		_, err := api.Post[api.Volume](ctx, n1.API(), api.PathVolumes+"/db/handover", api.VolumeHandover{})
		return err == nil, fmt.Sprint(err)
	})
	await("the handover is recorded", n1, "volume=db", func(h api.History) bool {
		return slices.ContainsFunc(h.Failovers, func(f api.HistoryFailover) bool {
			return f.From == db.Primary && !f.Time.Before(asked) && !f.Failure && !f.AtLeast
		})
	})
	// A single replica moves through a second one, which is gone again at once.
	c.CreateLUN(api.LUNCreate{Target: target, Volume: "single", Size: 8 << 20, LUN: -1, Replicas: 1, Node: "n1"})
	if out, err := n1.Command(ctx, "clusteradm volume replica replace single n1 n2"); err != nil {
		t.Fatalf("move the replica: %v\n%s", err, out)
	}
	await("the move of a single replica is recorded", n1, "volume=single", func(h api.History) bool {
		return len(h.Failovers) == 1 && h.Failovers[0].From == "n1" && h.Failovers[0].To == "n2" && !h.Failovers[0].Failure
	})
	h = await("the node's history is readable", n2, "node=n3", busy)
	if v := h.Series.WriteIOPS[slices.Index(h.Series.Time, during)]; v != nil {
		t.Errorf("the dead node has %v IOPS, want an unknown value", *v)
	}

	n3.Start()
	await("the returned node fills its gap", n3, "volume=db", func(h api.History) bool {
		return busyAt(during)(h) && failedOver(h)
	})
	n1.Kill()
	n2.Kill()
	await("the node has kept its own records, and responds without quorum", n3, "volume=db", func(h api.History) bool {
		return slices.ContainsFunc(h.Series.WriteIOPS[:max(0, slices.Index(h.Series.Time, during))], positive)
	})
	if out, err := n3.Command(ctx, "clusteradm history --failovers"); err != nil || !strings.Contains(out, " db ") {
		t.Errorf("clusteradm history: %v\n%s", err, out)
	}
}

// keepWriting writes blocks of 4 KiB to a LUN until stop is called.
func keepWriting(t *testing.T, lun api.LUN, nodes ...*cluster.Node) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var portals []string
	for _, n := range nodes {
		portals = append(portals, n.IP+":3260")
	}
	url := fmt.Sprintf("iscsi://%s/%s/%d", strings.Join(portals, ","), lun.Target, lun.LUN)
	disk, err := multipath.OpenURL(ctx, url, multipath.Options{NoPathTimeout: -1,
		Session: initiator.Config{InitiatorName: "iqn.2026-11.test:history", LogoutTimeout: time.Second}})
	if err != nil {
		cancel()
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for block := make([]byte, 4096); ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			_ = disk.WriteAt(ctx, block, 0, 0) // the test waits for successful writes to appear
		}
	})
	return func() {
		cancel()
		wg.Wait()
		_ = disk.Close()
	}
}
