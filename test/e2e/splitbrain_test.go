package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSplitBrainSuspendsBothPartitions creates a split brain. Node x is partitioned from a and b. An operator
// resets a and b and forces the quorum on x. Then a and b boot, still partitioned from x, and form
// a majority. When the network heals, two clusters have the same volumes. Both must stop until an
// operator chooses one.
func TestSplitBrainSuspendsBothPartitions(t *testing.T) {
	t.Parallel()
	t.Run("the majority is chosen", func(t *testing.T) { t.Parallel(); splitBrain(t, false, false) })
	t.Run("the forced one is chosen", func(t *testing.T) { t.Parallel(); splitBrain(t, true, false) })
	t.Run("the majority was off", func(t *testing.T) { t.Parallel(); splitBrain(t, false, true) })
}

func leased(n *cluster.Node) string { return filepath.Join(n.Dir, "data", "leased") }

// advanceLastLease edits the state of a stopped node so that its last lease appears to have been held an hour
// later.
func advanceLastLease(t *testing.T, n *cluster.Node) {
	t.Helper()
	b, err := os.ReadFile(leased(n))
	if err != nil {
		t.Fatal(err)
	}
	life, _, _ := strings.Cut(string(b), " ")
	b = fmt.Appendf(nil, "%s %d\n", life, time.Now().Add(time.Hour).Unix())
	if err := os.WriteFile(leased(n), b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// splitBrain runs one split brain scenario. If off is set, a and b lose power after an hour, and can
// reach x when they boot again.
func splitBrain(t *testing.T, forcedStays, off bool) {
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	a, b, x := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	three := func() {
		t.Helper()
		for _, n := range c.Nodes {
			c.Wait("three vote, and "+n.Name+" knows", 60*time.Second, func() (bool, string) {
				q, err := n.Quorum()
				return err == nil && q.Quorate && len(q.Voters) == 3, fmt.Sprint(err, cluster.JSON(q))
			})
		}
	}
	three()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	iqn := a.OpenTarget(ctx, "disks")
	if _, err := api.Post[api.LUN](ctx, a.API(), api.PathLUNs,
		api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n1", LUN: 1}); err != nil {
		t.Fatal(err)
	}
	// The second volume has no replica on x.
	if _, err := api.Post[api.LUN](ctx, a.API(), api.PathLUNs,
		api.LUNCreate{Target: iqn, Volume: "v2", Size: 4 << 20, Replicas: 1, Node: "n1", LUN: 2}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Done](ctx, a.API(), api.PathVolumes+"/v2/replicas",
		api.ReplicaAdd{Node: "n2"}); err != nil {
		t.Fatal(err)
	}
	whole := func(n *cluster.Node) {
		t.Helper()
		c.Wait("all replicas are in sync", 60*time.Second, func() (bool, string) {
			s, err := n.Status()
			return err == nil && len(s.Volumes) == 2 && s.Volumes[0].Health == "ok" && len(s.Volumes[0].ISR) == 3 &&
					s.Volumes[1].Health == "ok" && len(s.Volumes[1].ISR) == 2,
				fmt.Sprint(err, cluster.JSON(s.Volumes))
		})
	}
	whole(a)
	write := func(lba uint64, fill byte, any ...*cluster.Node) {
		t.Helper()
		try := 0
		c.Wait("a write at "+any[0].Name, 60*time.Second, func() (bool, string) {
			try++
			p := newPath(t, c, any[try%len(any)], "iqn.2026-01.test:host", iqn)
			defer p.s.Close()
			if code := p.ready(); code != 0 {
				return false, fmt.Sprint(code)
			}
			err := p.exec(scsi.Write(lba, 1, false), bytes.Repeat([]byte{fill}, 512), nil).Err()
			return err == nil, fmt.Sprint(err)
		})
	}
	force := func(n *cluster.Node, lost ...string) error {
		var p api.ForcePlan
		c.Wait("force-quorum responds on "+n.Name, 30*time.Second, func() (bool, string) {
			var err error
			p, err = api.Get[api.ForcePlan](ctx, n.API(), api.PathForce)
			return err == nil && slices.Equal(p.Lost, lost) || err != nil &&
				strings.Contains(err.Error(), "has a newer Raft log"), fmt.Sprint(err, cluster.JSON(p))
		})
		_, err := api.Post[api.Done](ctx, n.API(), api.PathForce,
			api.Force{Lost: lost, Operator: "t", Confirm: p.Names()})
		return err
	}

	pauseAll(a, b)
	a.Kill()
	b.Kill()
	if err := force(x, "n1", "n2"); err != nil {
		t.Fatal(err)
	}
	write(8, 'x', x)
	// Make x's Raft log longer than that of the others will be. Its workers must still accept the
	// shorter log later.
	for range 80 {
		if _, err := api.Post[api.Token](ctx, x.API(), api.PathTokens, api.TokenCreate{}); err != nil {
			t.Fatal(err)
		}
	}
	x.Kill() // simulates the partition: a and b cannot reach x while they boot
	a.Start()
	b.Start()
	c.Wait("a and b continue", 60*time.Second, func() (bool, string) {
		q, err := a.Quorum()
		return err == nil && q.Quorate, fmt.Sprint(err, cluster.JSON(q))
	})
	write(16, 'a', a, b)
	if off {
		c.Wait("a and b note that they live", 60*time.Second, func() (bool, string) {
			_, e1 := os.Stat(leased(a))
			_, e2 := os.Stat(leased(b))
			return e1 == nil && e2 == nil, fmt.Sprint(e1, e2)
		})
		a.Kill()
		b.Kill()
		advanceLastLease(t, a)
		advanceLastLease(t, b)
	}
	x.Start()
	if off {
		c.Wait("x continues", 60*time.Second, func() (bool, string) {
			q, err := x.Quorum()
			return err == nil && q.Quorate, fmt.Sprint(err, cluster.JSON(q))
		})
		a.Start()
		b.Start()
	}

	for _, n := range c.Nodes {
		other := map[*cluster.Node]string{a: "n3:", b: "n3:", x: "n1, n2:"}[n]
		if n == x && off {
			other = "n" // whichever node x detected first
		}
		c.Wait(n.Name+" has stopped and reports split brain", 60*time.Second, func() (bool, string) {
			s, err := n.Status()
			return err == nil && s.Health == api.HealthNoQuorum && len(s.Problems) > 0 &&
					s.Problems[0].Code == api.ProblemClusterSplitBrain &&
					strings.Contains(s.Problems[0].Cause, "the other partition is ("+other) &&
					s.Problems[0].Command == "clusteradm cluster force-quorum", fmt.Sprint(err,
					cluster.JSON(s.Problems))
		})
		c.Wait("the storage of "+n.Name+" is closed", time.Minute, func() (bool, string) {
			r, err := n.Report("storage")
			return err == nil && r.Gate == "shut", fmt.Sprint(err, r.Gate)
		})
	}
	x.Kill() // the split brain state must survive a restart
	x.Start()
	time.Sleep(2 * time.Second)
	if q, err := x.Quorum(); err != nil || q.Quorate {
		t.Errorf("%s continues after a restart: %v %s", x.Name, err, cluster.JSON(q))
	}

	stays, from, want := a, x, map[uint64]byte{8: 0, 16: 'a'}
	if forcedStays {
		stays, from, want = x, a, map[uint64]byte{8: 'x', 16: 0}
	}
	err := force(stays)
	if err != nil && strings.Contains(err.Error(), "n2 has a newer Raft log") {
		err = force(b)
	}
	if err != nil {
		t.Fatal(err)
	}
	three()
	whole(stays)
	// Writes that reached only the discarded partition must be gone from its replicas too, although
	// no dirty bitmap records them.
	if _, err := api.Post[api.Done](ctx, stays.API(), api.PathVolumes+"/v1/handover",
		api.VolumeHandover{To: from.Name}); err != nil {
		t.Fatal(err)
	}
	p := newPath(t, c, from, "iqn.2026-01.test:host", iqn)
	for lba, want := range want {
		got := make([]byte, 512)
		if err := p.exec(scsi.Read(lba, 1), nil, got).Err(); err != nil || got[0] != want {
			t.Errorf("block %d at %s: %q, want %q: %v", lba, from.Name, got[0], want, err)
		}
	}
}
