//go:build bench

package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// rig is a cluster of three nodes on this machine with an open target.
type rig struct {
	*cluster.Cluster
	t   *testing.T
	iqn string
}

func newRig(t *testing.T, r *report) *rig {
	t.Helper()
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.WriteConfig(fmt.Sprintf("[storage]\ndir = %q\n", r.dir(t, n.Name)))
	}
	c.Up()
	return &rig{Cluster: c, t: t, iqn: c.Leader().OpenTarget(t.Context(), "disks")}
}

func post[T any](t *testing.T, a *api.Client, path string, body any) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	v, err := api.Post[T](ctx, a, path, body)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// lun creates a volume with its primary on n1 and waits until its replicas are in sync.
func (g *rig) lun(name string, lun, copies int, size int64) {
	g.t.Helper()
	post[api.LUN](g.t, g.Leader().API(), api.PathLUNs, api.LUNCreate{Target: g.iqn, Volume: name, Size: size,
		Replicas: copies, LUN: lun, Node: "n1"})
	g.synced(name, copies, 120*time.Second)
}

func (g *rig) volume(name string) (api.Volume, error) {
	for _, n := range g.Nodes {
		if !n.Running() {
			continue
		}
		s, err := n.Status()
		if err != nil || s.Stale {
			continue
		}
		if i := slices.IndexFunc(s.Volumes, func(v api.Volume) bool { return v.Name == name }); i >= 0 {
			return s.Volumes[i], nil
		}
	}
	return api.Volume{}, fmt.Errorf("volume %q not found", name)
}

// synced waits until all replicas of a volume are in sync.
func (g *rig) synced(name string, copies int, limit time.Duration) (v api.Volume) {
	g.t.Helper()
	g.Wait(name+" is in sync", limit, func() (bool, string) {
		var err error
		v, err = g.volume(name)
		return err == nil && v.State == "ready" && len(v.ISR) == copies && v.Health != "faulted", fmt.Sprint(err, cluster.JSON(v))
	})
	return v
}

func (g *rig) client(lun int, size int64) *load.Client {
	g.t.Helper()
	var c *load.Client
	g.Wait("a login", 30*time.Second, func() (bool, string) {
		var err error
		c, err = load.Open(g.t.Context(), load.Target{Portal: g.Node("n1").IP + ":3260", IQN: g.iqn, LUN: scsi.LUN(lun),
			Size: size, Sessions: 1, Path: uint16(lun)})
		return err == nil, fmt.Sprint(err)
	})
	g.t.Cleanup(func() { _ = c.Close() })
	return c
}

func (g *rig) write(c *load.Client, depth int, d time.Duration) figure {
	g.t.Helper()
	res, err := c.Run(g.t.Context(), load.Pattern{Write: true, Random: true, Size: 4 << 10, Depth: depth},
		300*time.Millisecond, d, func() {}, func() {})
	if err != nil {
		g.t.Fatal(err)
	}
	return figure{IOPS: float64(res.IOs) / res.Took.Seconds(), Latency: float64(res.Quantile(.5).Nanoseconds()) / 1e3}
}

const size = 48 << 20

// ours compares a volume with two replicas and a volume with one, measured at the target's portal.
func ours(t *testing.T, r *report) {
	g := newRig(t, r)
	g.lun("one", 1, 1, size)
	g.lun("two", 2, 2, size)
	one, two := g.client(1, size), g.client(2, size)
	for _, depth := range []int{1, 16} {
		var a, b []figure
		for range r.reps {
			a, b = append(a, g.write(one, depth, 2*time.Second)), append(b, g.write(two, depth, 2*time.Second))
		}
		r.add("ours, iSCSI, "+r.medium, depth, a, b)
		switch {
		case depth == 1 && r.medium == disk:
			r.Lines = append(r.Lines, line{"two replicas / one, 4k qd1 latency, " + r.medium,
				median(b, latency) / median(a, latency), "≤ 2.0", ""})
		case depth == 16 && r.medium == memory:
			r.Lines = append(r.Lines, line{"two replicas / one, 4k qd16 IOPS, " + r.medium,
				median(b, iops) / median(a, iops), "≥ 0.55", ""})
		}
	}
}

// resync measures how much data a returning replica receives, and the foreground performance during
// the resync.
func resync(t *testing.T, r *report) {
	r.medium = disk
	g := newRig(t, r)
	const large = 512 << 20
	g.lun("data", 1, 3, large)
	c := g.client(1, large)
	before := g.write(c, 16, 2*time.Second)
	v, err := g.volume("data")
	if err != nil {
		t.Fatal(err)
	}
	away := g.Node(v.ISR[len(v.ISR)-1])
	if away.Name == v.Primary {
		away = g.Node(v.ISR[0])
	}
	away.Kill()
	g.synced("data", 2, 60*time.Second)
	res, err := c.Run(t.Context(), load.Pattern{Write: true, Random: true, Size: 4 << 10, Depth: 16}, 0, 4*time.Second,
		func() {}, func() {})
	if err != nil {
		t.Fatal(err)
	}
	// On average, n random writes to N blocks change N(1-(1-1/N)^n) blocks.
	const blocks = large / 4096
	miss := 1.0
	for range res.IOs {
		miss *= 1 - 1.0/blocks
	}
	changed := blocks * (1 - miss) * 4096
	away.Start()
	returned := time.Now()
	var sent int64
	var during []figure
	deadline := time.Now().Add(5 * time.Minute)
	for {
		v, err := g.volume("data")
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range v.Members {
			if c.Node == away.Name {
				sent = max(sent, c.Sent)
			}
		}
		if len(v.ISR) == 3 {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("no resync: %s", cluster.JSON(v))
		}
		if slices.ContainsFunc(v.Members, func(c api.Replica) bool { return c.Node == away.Name && c.State == "resyncing" }) {
			during = append(during, g.write(c, 16, 500*time.Millisecond))
		}
		time.Sleep(50 * time.Millisecond)
	}
	r.Lines = append(r.Lines, line{"resync: bytes sent / changed", float64(sent) / changed, "≤ 1.2",
		fmt.Sprintf("%.0f MiB changed", changed/(1<<20))})
	if len(during) > 0 {
		r.Lines = append(r.Lines, line{"foreground IOPS during a resync / before", median(during, iops) / before.IOPS,
			"≥ 0.7", fmt.Sprintf("%d runs; in sync after %v", len(during), time.Since(returned).Round(time.Second))})
	}
}

// many measures how long an initiator waits for its last LUN after a failure. It runs with 1 LUN
// and with 256, killing either the storage worker or the whole node.
func many(t *testing.T, r *report) {
	r.medium = memory
	gaps := func(n int) (worker, node time.Duration) {
		g := newRig(t, r)
		for i := range n {
			post[api.LUN](t, g.Leader().API(), api.PathLUNs, api.LUNCreate{Target: g.iqn, Volume: fmt.Sprintf("v%d", i),
				Size: 1 << 20, BlockSize: 4096, Replicas: 2, LUN: i, Node: "n1"})
		}
		var all []time.Duration
		for range r.reps {
			all = append(all, g.lose(n, func() {
				w, err := g.Node("n1").Worker(ipc.Storage)
				if err == nil {
					err = syscall.Kill(w.PID, syscall.SIGKILL)
				}
				if err != nil {
					t.Fatal(err)
				}
			}))
		}
		slices.Sort(all)
		return all[len(all)/2], g.lose(n, g.Node("n1").Kill)
	}
	w1, n1 := gaps(1)
	w256, n256 := gaps(256)
	for _, x := range []struct {
		what     string
		one, all time.Duration
	}{{"killed worker", w1, w256}, {"lost node", n1, n256}} {
		r.Lines = append(r.Lines, line{"failover of 256 LUNs / of one, " + x.what, float64(x.all) / float64(x.one), "≤ 1.5",
			fmt.Sprintf("%v, %v", x.all.Round(time.Millisecond), x.one.Round(time.Millisecond))})
	}
}

// gatherOnFirstNode makes n1 the primary of all n volumes, and returns the other replica of each.
func (g *rig) gatherOnFirstNode(n int) []string {
	var volumes []api.Volume
	g.Wait("all volumes are in sync", 2*time.Minute, func() (bool, string) {
		s, err := g.Leader().Status()
		volumes = s.Volumes
		return err == nil && len(volumes) == n && !slices.ContainsFunc(volumes, func(v api.Volume) bool {
			return v.State != "ready" || len(v.ISR) != 2 || v.Health == "faulted"
		}), fmt.Sprint(err)
	})
	heirs := make([]string, n)
	for _, v := range volumes {
		if v.Primary != "n1" {
			post[any](g.t, g.Leader().API(), api.PathVolumes+"/"+v.Name+"/handover", api.VolumeHandover{To: "n1"})
		}
		lun, err := strconv.Atoi(v.Name[1:])
		if err != nil {
			g.t.Fatal(err)
		}
		heirs[lun] = v.ISR[1-slices.Index(v.ISR, "n1")]
	}
	return heirs
}

// lose moves all volumes to n1, calls away to make n1 fail, and returns the time until the last LUN
// was readable again. A LUN may return through another node, or through n1 if its new worker was
// faster.
func (g *rig) lose(n int, away func()) time.Duration {
	g.t.Helper()
	heirs := g.gatherOnFirstNode(n)
	login := func(node string) (*initiator.Session, error) {
		return initiator.Login(g.t.Context(), g.Node(node).IP+":3260", g.iqn,
			initiator.Config{InitiatorName: "iqn.2026-01.org.blockhouse:bench"})
	}
	paths := map[string]*initiator.Session{}
	for _, node := range []string{"n2", "n3"} {
		s, err := login(node)
		if err != nil {
			g.t.Fatal(err)
		}
		defer s.Close()
		paths[node] = s
	}
	read := func(s *initiator.Session, i int) error {
		for {
			c := scsi.Read(0, 1)
			res, err := s.Exec(g.t.Context(), scsi.LUN(i), c.Bytes(), scsi.DirIn, nil, make([]byte, 4096))
			if err != nil {
				return err
			}
			var failed *initiator.StatusError // a host repeats a command at once after a unit attention
			if !errors.As(res.Err(), &failed) || failed.Sense == nil || failed.Sense.Key != scsi.UnitAttention {
				return res.Err()
			}
		}
	}
	var home struct {
		sync.Mutex
		s *initiator.Session
	}
	atHome := func(i int) error {
		home.Lock()
		defer home.Unlock()
		if home.s == nil || home.s.Err() != nil {
			s, err := login("n1")
			if err != nil {
				return err
			}
			g.t.Cleanup(func() { _ = s.Close() })
			home.s = s
		}
		return read(home.s, i)
	}
	for i := range n {
		if read(paths[heirs[i]], i) == nil {
			g.t.Fatalf("%s serves LUN %d already", heirs[i], i)
		}
	}
	time.Sleep(3 * time.Second) // wait until the handover requests expire, or they would move a volume back
	var wg sync.WaitGroup
	began := time.Now()
	away()
	for i := range n {
		wg.Go(func() {
			for read(paths[heirs[i]], i) != nil && atHome(i) != nil {
				if time.Since(began) > time.Minute {
					g.t.Errorf("LUN %d is served neither by %s nor by n1 after a minute", i, heirs[i])
					return
				}
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	wg.Wait()
	return time.Since(began)
}
