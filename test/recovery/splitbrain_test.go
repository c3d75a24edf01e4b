package recovery

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSplitBrainSuspendsBothPartitions creates a split brain. Node x is partitioned from a and b. An operator
// resets a and b and forces the quorum on x. Then a and b boot, still partitioned from x, and form
// a majority. When the network heals, two clusters have the same volumes. Both must stop until an
// operator chooses one.
func TestSplitBrainSuspendsBothPartitions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name             string
		tier             testproc.Level
		forcedStays, off bool
	}{
		{"the majority is chosen", testproc.Integration, false, false},
		{"the forced one is chosen", testproc.Soak, true, false},
		{"the majority was off", testproc.Soak, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			testproc.Tier(t, c.tier)
			t.Parallel()
			splitBrain(t, c.forcedStays, c.off)
		})
	}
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
	const onX, onA = 4096, 8192 // the offsets that the two partitions write to
	w := newCluster(t, setup{nodes: 3})
	a, b, x := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	three := func() {
		t.Helper()
		for _, n := range w.Nodes {
			w.awaitVoters(n, 3)
		}
	}
	three()
	w.iqn = a.OpenTarget(t.Context(), "disks")
	w.must(a, "lun create v --target disks --size 16M --lun 1 --replicas 3 --node n1")
	// The second volume has no replica on x.
	w.must(a, "lun create v2 --target disks --size 4M --lun 2 --replicas 1 --node n1")
	w.must(a, "volume replica add v2 n2")
	whole := func(n *cluster.Node) {
		t.Helper()
		w.Wait("all replicas are in sync", patience, func() (bool, string) {
			s, err := n.Status()
			return err == nil && len(s.Volumes) == 2 && s.Volumes[0].Health == "ok" && len(s.Volumes[0].ISR) == 3 &&
					s.Volumes[1].Health == "ok" && len(s.Volumes[1].ISR) == 2,
				fmt.Sprint(err, cluster.JSON(s.Volumes))
		})
	}
	whole(a)

	kill(a, b)
	if err := w.forceOnce(x, a, b); err != nil {
		t.Fatal(err)
	}
	w.writeAt(onX, "x")
	// Make x's Raft log longer than that of the others will be. Its workers must still accept the
	// shorter log later.
	for range 80 {
		w.createToken(x)
	}
	x.Kill() // simulates the partition: a and b cannot reach x while they boot
	w.powerOn(a, b)
	w.writeAt(onA, "a")
	if off {
		w.Wait("a and b note that they live", patience, func() (bool, string) {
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
		w.Wait("x continues", patience, func() (bool, string) {
			q, err := x.Quorum()
			return err == nil && q.Quorate, fmt.Sprint(err, cluster.JSON(q))
		})
		a.Start()
		b.Start()
	}

	for _, n := range w.Nodes {
		other := map[*cluster.Node]string{a: "n3:", b: "n3:", x: "n1, n2:"}[n]
		if n == x && off {
			other = "n" // whichever node x detected first
		}
		w.Wait(n.Name+" has stopped and reports split brain", patience, func() (bool, string) {
			s, err := n.Status()
			return err == nil && s.Health == api.HealthNoQuorum && len(s.Problems) > 0 &&
					s.Problems[0].Code == api.ProblemClusterSplitBrain &&
					strings.Contains(s.Problems[0].Cause, "the other partition is ("+other) &&
					s.Problems[0].Command == "clusteradm cluster recover", fmt.Sprint(err,
					cluster.JSON(s.Problems))
		})
		w.Wait("the storage of "+n.Name+" is closed", patience, func() (bool, string) {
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

	stays, from, want := a, x, map[int64]string{onX: "", onA: "a"}
	if forcedStays {
		stays, from, want = x, a, map[int64]string{onX: "x", onA: ""}
	}
	err := w.forceOnce(stays)
	if err != nil && strings.Contains(err.Error(), "n2 has a newer Raft log") {
		err = w.forceOnce(b)
	}
	if err != nil {
		t.Fatal(err)
	}
	three()
	whole(stays)
	// Writes that reached only the discarded partition must be gone from its replicas too, although
	// no dirty bitmap records them.
	if _, err := api.Post[api.Done](t.Context(), stays.API(), api.PathVolumes+"/v/handover",
		api.VolumeHandover{To: from.Name}); err != nil {
		t.Fatal(err)
	}
	for offset, text := range want {
		if got, err := w.sectorAt(from, "v", offset, ""); err != nil || got != text {
			t.Errorf("offset %d at %s: %q, want %q: %v", offset, from.Name, got, text, err)
		}
	}
}
