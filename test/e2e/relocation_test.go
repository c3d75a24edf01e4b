package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	blockledger "github.com/blockhouse-san/blockhouse/test/ledger"
)

// TestHealRebalanceEvacuate loses one of five nodes permanently, adds a sixth node, rebalances the
// cluster and evacuates a node, while a verifying writer uses every volume. BLOCKHOUSE_PROVE sets
// the number of volumes.
func TestHealRebalanceEvacuate(t *testing.T) {
	t.Parallel()
	const replicas, host = 3, "iqn.2026-11.test:writer"
	count := max(testproc.Count(t, 5), 5)
	limit := 2*time.Minute + time.Duration(count)*10*time.Second
	c := cluster.New(t, 5).Up()
	dead := c.Leader()
	alive := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == dead })
	by := alive[0]
	expectExit(t, by, 0, "cluster self-heal --delay 5s") // a new cluster has self-healing on
	expectExit(t, by, 0, "node label "+dead.Name+" rack=old")

	iqn := by.OpenTarget(t.Context(), "disks")
	pathTo := func(n *cluster.Node, i int) multipath.Target {
		return multipath.Target{Portal: n.IP + ":3260", IQN: iqn, LUN: scsi.LUN(i + 1)}
	}
	for i := range count {
		c.CreateLUN(api.LUNCreate{Target: iqn, Volume: fmt.Sprint("v", i), Size: 4 << 20, Replicas: replicas, LUN: i + 1})
	}
	for _, n := range alive {
		n.StayLoggedIn(iqn, host)
	}
	var devices []*multipath.Device
	var writers []*blockledger.Ledger
	for i := range count {
		o := multipath.Options{Session: initiator.Config{InitiatorName: host, Path: uint16(8 * (i + 1))}}
		for _, n := range c.Nodes {
			o.Paths = append(o.Paths, pathTo(n, i))
		}
		dev, err := multipath.Open(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		led := blockledger.New(dev, 64)
		led.Load(1, 1, time.Duration(count)*10*time.Millisecond)
		t.Cleanup(func() {
			if led.Running() {
				led.Halt()
			}
			_ = dev.Close()
		})
		devices, writers = append(devices, dev), append(writers, led)
	}

	// await waits until every volume has its replicas in sync, none of them is on the node without,
	// and ok accepts the status. Meanwhile no volume may have fewer complete replicas than at first.
	// A replica that has been in sync counts as complete, because a busy machine can make it lag.
	complete := map[string][]string{}
	await := func(what, without string, ok func(api.Status) bool) (s api.Status) {
		t.Helper()
		began := time.Now()
		c.Wait(what, limit, func() (bool, string) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			var err error
			if s, err = api.Get[api.Status](ctx, by.API(), api.PathStatus); err != nil || s.Stale {
				return false, fmt.Sprint("no current status: ", err)
			}
			settled := len(s.Volumes) == count
			for _, v := range s.Volumes {
				had := len(complete[v.Name])
				complete[v.Name] = slices.DeleteFunc(slices.Clone(v.Replicas), func(n string) bool {
					return !slices.Contains(v.ISR, n) && !slices.Contains(complete[v.Name], n)
				})
				if len(complete[v.Name]) < min(had, replicas) {
					t.Fatalf("a replica was removed before its replacement was in sync: %s", cluster.JSON(v))
				}
				settled = settled && len(v.ISR) == replicas && len(v.Replicas) == replicas && !slices.Contains(v.Replicas, without)
			}
			return settled && ok(s), cluster.JSON(s.Problems) + cluster.JSON(s.Advice)
		})
		t.Logf("%s: after %v", what, time.Since(began).Round(time.Second))
		return s
	}
	always := func(api.Status) bool { return true }
	noAdvice := func(code api.ProblemCode) func(api.Status) bool {
		return func(s api.Status) bool {
			return !slices.ContainsFunc(s.Advice, func(p api.Problem) bool { return p.Code == code })
		}
	}
	verify := func(after string) {
		t.Helper()
		for i, led := range writers {
			led.Halt()
			if _, ops := led.Since(); ops == 0 {
				t.Errorf("%s: the writer of v%d completed no I/O", after, i)
			}
			if wrong := led.Verify(); len(wrong) > 0 {
				t.Fatalf("%s: the writer of v%d found: %v", after, i, wrong)
			}
			led.Mark()
			led.Load(1, 1, time.Duration(count)*10*time.Millisecond)
		}
	}
	s := await("all replicas are in sync", "", always)
	if !slices.ContainsFunc(s.Volumes, func(v api.Volume) bool { return slices.Contains(v.ISR, dead.Name) }) {
		t.Fatalf("%s has no replica to lose", dead.Name)
	}

	dead.PowerCut()
	await("full redundancy returns without a command", dead.Name, always)
	verify("after self-healing")

	sixth := c.Add("n6")
	sixth.Start()
	sixth.Join(by)
	sixth.StayLoggedIn(iqn, host)
	for i, dev := range devices {
		if err := dev.Add(pathTo(sixth, i)); err != nil {
			t.Fatal(err)
		}
	}
	alive = append(alive, sixth)
	c.Wait("the plan includes the new node and every volume", limit, func() (bool, string) {
		plan, err := api.Get[api.Relocation](t.Context(), by.API(), api.PathRebalancePlan)
		return err == nil && len(plan.Nodes) == len(alive) && plan.Excluded == 0, fmt.Sprint(err, cluster.JSON(plan))
	})
	t.Log(expectExit(t, by, 0, "cluster rebalance --yes --no-wait"))
	s = await("the rebalance finishes", dead.Name, noAdvice(api.ProblemClusterRebalancing))
	held, served := map[string]int{}, map[string]int{}
	for _, v := range s.Volumes {
		served[v.Primary]++
		for _, n := range v.Replicas {
			held[n]++
		}
	}
	t.Logf("replicas: %v; primaries: %v", held, served)
	share := float64(count) / float64(len(alive))
	for _, n := range alive {
		// With few volumes, rounding the share up already exceeds the factor.
		if float64(held[n.Name]) > max(1.2*share, share+0.3)*replicas || float64(served[n.Name]) > max(1.2*share, share+0.9) {
			t.Errorf("%s has more than 1.2 times its share: replicas %v, primaries %v", n.Name, held, served)
		}
	}
	verify("after the rebalance")
	if !slices.ContainsFunc(alive, func(n *cluster.Node) bool { return strings.Contains(n.Logs(), "replica.dropped") }) {
		t.Error("no node has written the event replica.dropped to its log")
	}

	leaving := alive[1].Name
	expectExit(t, by, 0, "node evacuate "+leaving+" --yes --no-wait")
	await("the evacuation finishes", leaving, noAdvice(api.ProblemNodeEvacuating))
	expectExit(t, by, 0, "node evacuate "+leaving)
	expectExit(t, by, 9, "volume create refused --size 4M --node "+leaving)
	verify("after the evacuation")
	expectExit(t, by, 0, "node undrain "+leaving)
	if r, err := api.Get[api.Relocation](t.Context(), by.API(), api.PathNodes+"/"+leaving+"/evacuation"); err != nil ||
		r.State != api.RelocationIdle {
		t.Errorf("node undrain did not end the evacuation: %v %s", err, cluster.JSON(r))
	}

	// A new machine with the name of the dead node must not inherit its labels.
	expectExit(t, by, 0, "node remove "+dead.Name+" --yes")
	fresh := dead.Replacement()
	fresh.Start()
	fresh.Join(by)
	await("the replacement has no labels", "", func(s api.Status) bool {
		return slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.Name == dead.Name && len(n.Labels) == 0 })
	})
}
