package lab

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// hostEvent is something that happens to a node n that has replicas. do returns the function that
// repairs the node, or nil.
type hostEvent struct {
	name string
	do   func(r *hostRig, n *cluster.Node, v api.Volume) (undo func())
}

// hostEvents begins with the sample that `make check` runs.
var hostEvents = []hostEvent{
	{"power loss", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.san[n.Name].Down()
		r.lan[n.Name].Down()
		n.PowerCut()
		if out, err := r.san[n.Name].Node().Run("ip", "addr", "flush", "to", floatingIP); err != nil {
			r.t.Fatal(err, out)
		}
		return func() {
			r.san[n.Name].Up()
			r.lan[n.Name].Up()
			n.Start()
		}
	}},
	{"drain", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.run("node drain " + n.Name)
		return func() { r.run("node undrain " + n.Name) }
	}},
	{"iSCSI cable", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.san[n.Name].Down()
		return r.san[n.Name].Up
	}},
	{"stop", func(_ *hostRig, n *cluster.Node, _ api.Volume) func() {
		n.Shutdown()
		return n.Start
	}},
	{"kill", func(_ *hostRig, n *cluster.Node, _ api.Volume) func() {
		n.Kill()
		return n.Start
	}},
	{"freeze", func(_ *hostRig, n *cluster.Node, _ api.Volume) func() {
		n.Signal(syscall.SIGSTOP)
		return func() { n.Signal(syscall.SIGCONT) }
	}},
	{"replacement", func(r *hostRig, n *cluster.Node, v api.Volume) func() {
		spare := r.Nodes[slices.IndexFunc(r.Nodes, func(x *cluster.Node) bool { return !slices.Contains(v.ISR, x.Name) })]
		for _, l := range r.luns {
			r.run(fmt.Sprintf("volume replica replace %s %s %s", l.Volume, n.Name, spare.Name))
		}
		return nil
	}},
	{"rebalance", func(r *hostRig, _ *cluster.Node, v api.Volume) func() {
		// Volumes on their own backing stores cannot move, so the group must make way for them.
		ballast := []string{"ballast1", "ballast2", "ballast3"}
		for _, name := range ballast {
			store := filepath.Join(r.t.TempDir(), name)
			if err := os.WriteFile(store, make([]byte, 1<<20), 0o600); err != nil {
				r.t.Fatal(err)
			}
			r.run(fmt.Sprintf("volume create %s --store file:%s --node %s", name, store, v.Primary))
		}
		if r.run("cluster rebalance --yes"); r.settle().Primary == v.Primary {
			r.t.Fatal("the rebalance has not moved the group")
		}
		return func() {
			for _, name := range ballast {
				r.run("volume delete --now --yes " + name)
			}
		}
	}},
}

// TestHostsKeepTheirDisks lets QEMU's iSCSI driver, open-iscsi with one path and open-iscsi with
// multipath write to four LUNs while nodes fail and volumes move. No write may fail or be lost. The test
// also reports the pauses that the hosts have seen. `make host-failover` runs 100 events.
func TestHostsKeepTheirDisks(t *testing.T) {
	count, seed := testproc.Count(t, 3), testproc.Number(t, "HOST_SEED", testproc.Seed(t, 1))
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	r := newHostRig(t, DefaultLifetime+time.Duration(count)*time.Minute+testproc.Duration(t))
	pauses, events := map[[2]string][]time.Duration{}, slices.Clone(hostEvents)
	v := r.settle()
	long, done := count > len(events) || testproc.Duration(t) > 0, 0
	for i := range testproc.Rounds(t, count) {
		done++
		// A short run hits the primary. A long run is shuffled, and hits any replica a quarter of the time.
		victim := v.Primary
		if long && i%len(events) == 0 {
			random.Shuffle(len(events), func(a, b int) { events[a], events[b] = events[b], events[a] })
		}
		if long && random.IntN(4) == 0 {
			victim = v.ISR[random.IntN(len(v.ISR))]
		}
		e, began := events[i%len(events)], time.Now()
		t.Logf("%s event %d of seed %d: %s of %s while %s serves", began.Format("15:04:05.000"), i+1, seed, e.name, victim, v.Primary)
		r.awaitWrites()
		for _, h := range r.hosts {
			h.mark()
		}
		undo := e.do(r, r.Node(victim), v)
		if r.awaitWrites(); undo != nil {
			undo()
		}
		hitPrimary := victim == v.Primary
		v = r.settle()
		r.awaitWrites()
		var seen []string
		for _, h := range r.hosts {
			pause, _ := h.progress()
			seen = append(seen, fmt.Sprintf("%s %.1f s", h.name, pause.Seconds()))
			if hitPrimary {
				pauses[[2]string{e.name, h.name}] = append(pauses[[2]string{e.name, h.name}], pause)
			}
		}
		t.Logf("  pauses: %s; recovered after %.1f s", strings.Join(seen, ", "), time.Since(began).Seconds())
	}
	for range hostBlocks { // every block is read once more
		r.awaitWrites()
	}
	r.reportPauses(pauses)
	t.Logf("PROOF %d events under QEMU, open-iscsi and multipath: no write failed, and none was lost", done)
}

// reportPauses prints the median and the maximum of the pauses, by event and host, for the events that
// have hit the primary.
func (r *hostRig) reportPauses(pauses map[[2]string][]time.Duration) {
	for _, e := range hostEvents {
		line, n := "", 0
		for _, h := range r.hosts {
			sorted := slices.Sorted(slices.Values(pauses[[2]string{e.name, h.name}]))
			if n = len(sorted); n > 0 {
				line += fmt.Sprintf(" | %s %4.1f s, %4.1f s", h.name, sorted[n/2].Seconds(), sorted[n-1].Seconds())
			}
		}
		if n > 0 {
			r.t.Logf("PROOF pauses (median, maximum): %-11s %2d times%s", e.name, n, line)
		}
	}
}
