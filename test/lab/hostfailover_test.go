package lab

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// hostEvent is something that happens to a node n that has replicas. do returns the function that
// repairs the node, or nil.
type hostEvent struct {
	name string
	do   func(r *hostRig, n *cluster.Node, v api.Volume) (undo func())
}

// commonEvents are the events of both layouts. They begin with the sample that `make check` runs.
var commonEvents = []hostEvent{
	{"power loss", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.lan[n.Name].Down()
		r.backplane[n.Name].Down()
		n.PowerCut()
		for _, ip := range []string{floatingIP, singleIP} {
			if out, err := r.lan[n.Name].Node().Run("ip", "addr", "flush", "to", ip); err != nil {
				r.t.Fatal(err, out)
			}
		}
		return func() {
			r.lan[n.Name].Up()
			r.backplane[n.Name].Up()
			n.Start()
		}
	}},
	{"drain", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		// The node is not safe to stop if a volume needs it, but its primaries move.
		const notSafe = 10
		out, err := r.Leader().Command(r.t.Context(), "clusteradm node drain "+n.Name)
		if exit, isExit := errors.AsType[*exec.ExitError](err); err != nil && (!isExit || exit.ExitCode() != notSafe) {
			r.t.Fatal(err, out)
		}
		return func() { r.run("node undrain " + n.Name) }
	}},
	{"LAN cable", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.lan[n.Name].Down()
		return r.lan[n.Name].Up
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
}

// directCableEvents need two nodes with a direct cable.
var directCableEvents = []hostEvent{
	{"direct cable", func(r *hostRig, n *cluster.Node, _ api.Volume) func() {
		r.backplane[n.Name].Down()
		return r.backplane[n.Name].Up
	}},
}

// spareNodeEvents need a node without replicas.
var spareNodeEvents = []hostEvent{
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

// TestHostsKeepTheirDisks lets QEMU's iSCSI driver, open-iscsi with one path, open-iscsi with multipath and a guest
// on each node write while nodes fail and volumes move. No write may fail or be lost. The test also reports the
// pauses that the hosts have seen. `make host-failover` runs 100 events, of which this test takes two thirds.
func TestHostsKeepTheirDisks(t *testing.T) {
	count := testproc.Count(t, 3)
	runHostEvents(t, twoSwitches, slices.Concat(commonEvents, spareNodeEvents), max(3, count-count/3))
}

// TestHostsKeepTheirDisksOnAPair is TestHostsKeepTheirDisks for two nodes with a direct cable.
func TestHostsKeepTheirDisksOnAPair(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	events := slices.Concat(commonEvents, directCableEvents)
	runHostEvents(t, directCable, events, max(len(events), testproc.Count(t, 3)/3))
}

// localGuests is the column of the guests that run on the nodes.
const localGuests = "guests on nodes"

func runHostEvents(t *testing.T, layout hostLayout, all []hostEvent, count int) {
	seed := testproc.Number(t, "HOST_SEED", testproc.Seed(t, 1))
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	r := newHostRig(t, layout, DefaultLifetime+time.Duration(count)*time.Minute+testproc.Duration(t))
	pauses, events := map[[2]string][]time.Duration{}, slices.Clone(all)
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
		hitPrimary := victim == v.Primary
		var seen map[string]time.Duration
		v, seen = r.undergo(e, victim, v)
		for host, pause := range seen {
			if hitPrimary {
				pauses[[2]string{e.name, host}] = append(pauses[[2]string{e.name, host}], pause)
			}
		}
		t.Logf("  pauses: %v; recovered after %.1f s", seen, time.Since(began).Seconds())
	}
	for range hostBlocks { // every block is read once more
		r.awaitWrites(r.writers(), hostLUNs)
	}
	r.reportPauses(all, pauses)
	t.Logf("PROOF %d events under QEMU, open-iscsi, multipath and local guests: no write failed, and none was lost", done)
}

// undergo runs an event and its repair. It returns the first volume afterwards, and the longest pause of each kind of
// host on the LUNs that do not wait for the node. The victim's own guest counts if the node has stayed connected.
func (r *hostRig) undergo(e hostEvent, victim string, v api.Volume) (api.Volume, map[string]time.Duration) {
	r.awaitWrites(r.writers(), hostLUNs)
	for _, h := range r.writers() {
		h.mark()
	}
	guests := r.guestsExcept(victim)
	if e.name != "power loss" && e.name != "LAN cable" {
		guests = append(guests, r.guests[victim])
	}
	undo := e.do(r, r.Node(victim), v)
	if r.awaitWrites(slices.Concat(r.hosts, guests), hostLUNs-1); undo != nil {
		undo()
	}
	v = r.settle()
	r.awaitWrites(r.writers(), hostLUNs)
	pauses := map[string]time.Duration{}
	for _, h := range slices.Concat(r.hosts, guests) {
		pause, _ := h.progress(hostLUNs - 1)
		column := h.name
		if slices.Contains(guests, h) {
			column = localGuests
		}
		pauses[column] = max(pauses[column], pause.Round(100*time.Millisecond))
	}
	return v, pauses
}

// reportPauses prints the median and the maximum of the pauses, by event and host, for the events that
// have hit the primary.
func (r *hostRig) reportPauses(events []hostEvent, pauses map[[2]string][]time.Duration) {
	columns := []string{localGuests}
	for _, h := range r.hosts {
		columns = append(columns, h.name)
	}
	for _, e := range events {
		line, n := "", 0
		for _, column := range columns {
			sorted := slices.Sorted(slices.Values(pauses[[2]string{e.name, column}]))
			if n = len(sorted); n > 0 {
				line += fmt.Sprintf(" | %s %4.1f s, %4.1f s", column, sorted[n/2].Seconds(), sorted[n-1].Seconds())
			}
		}
		if n > 0 {
			r.t.Logf("PROOF pauses (median, maximum): %-12s %2d times%s", e.name, n, line)
		}
	}
}
