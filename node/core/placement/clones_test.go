package placement

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// cloneGroup returns a group on n1 with an ordinary volume and a clone whose source is lost. The clone's
// replicas on the given nodes are still copying.
func cloneGroup(filling ...string) (w *plannerWorld, other, clone *storage.Volume) {
	w = newPlannerWorld()
	other, clone = w.add("db", "n1", "n2", "n3"), w.add("clone", "n1", "n2", "n3")
	clone.Origin, clone.Filling = &storage.Origin{Volume: "lost"}, filling
	bind(w.state, other, clone)
	return w, other, clone
}

func TestHandoverKeepsACloneReadable(t *testing.T) {
	t.Parallel()
	w, other, clone := cloneGroup("n2")
	for _, v := range []*storage.Volume{clone, other} {
		p := w.paths()
		if best := p.Destinations(v, w.spots())[0]; best.Node != "n3" {
			t.Errorf("%s would move to %s instead of the filled replica", v.Name, best.Node)
		}
		if err := p.RefuseUnreadable(v, "n2"); err == nil || !strings.Contains(err.Error(), "clone clone on n2") {
			t.Errorf("the handover of %s to the unfilled replica returned %v", v.Name, err)
		}
		if err := p.RefuseUnreadable(v, "n3"); err != nil {
			t.Error(err)
		}
		if m := (&Cluster{paths: p}).checkHandover(v, api.Move{To: "n2"}); m.State != api.MoveBlocked {
			t.Errorf("a rebalance would move %s to the unfilled replica: %+v", v.Name, m)
		}
	}
	w, _, clone = cloneGroup("n1", "n2")
	if err := w.paths().RefuseUnreadable(clone, "n2"); err != nil {
		t.Errorf("the primary cannot read the source either, but: %v", err)
	}
}

func TestFilledReplicaIsPreferredToAFillingPrimary(t *testing.T) {
	t.Parallel()
	w, _, clone := cloneGroup("n1", "n2")
	if best := w.paths().Destinations(clone, w.spots())[0]; best.Node != "n3" {
		t.Errorf("the clone would move to %s instead of the filled replica", best.Node)
	}
}

// The clone's reads already fail on its primary, so a filled replica is no reason to take it from a host.
func TestFilledReplicaIsNotWorthAStrandedHost(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	clone := w.add("clone", "n1", "n2", "n3")
	clone.Origin, clone.Filling = &storage.Origin{Volume: "lost"}, []string{"n1", "n2"}
	export(w.state, "iqn.t", clone)
	w.use("a", 1, "n1", "n2")
	w.run(time.Second)
	if best := w.paths().Destinations(clone, w.spots())[0]; best.Node != "n2" {
		t.Errorf("the clone would move to %s, where it strands %v", best.Node, best.Stranded)
	}
}

func TestLeaderKeepsACloneReadable(t *testing.T) {
	t.Parallel()
	type world = *plannerWorld
	for name, c := range map[string]struct {
		fault func(w world, other *storage.Volume)
		want  string // the primary of the clone if no other replica is filled
	}{
		"a slow disk": {func(w world, _ *storage.Volume) { w.fault = slowDiskOn("n1") }, "n1"},
		"a lost path of one host": {func(w world, _ *storage.Volume) {
			delete(w.sessions, "n1")
			w.use("b", 2, "n1", "n2", "n3")
		}, "n1"},
		"a split group": {func(_ world, other *storage.Volume) {
			other.Config.Primary, other.Config.ISR = "n2", []string{"n2", "n3"}
		}, "n1"},
		// In these cases the hosts have lost the clone already, and the move restores the other volume.
		"a blocked port": {func(w world, _ *storage.Volume) {
			delete(w.sessions, "n1")
			w.fault = func(l map[string]lease.Seen) { unreached(l, "n3", "n1") }
		}, "n2"},
		"a lost link under a pin": {func(w world, other *storage.Volume) {
			other.Config.Preferred, other.Stay = "n1", true
			w.fault = func(l map[string]lease.Seen) { unplug(l, "n1") }
		}, "n2"},
	} {
		for _, filling := range [][]string{{"n2", "n3"}, {"n2"}} {
			w, other, clone := cloneGroup(filling...)
			w.use("a", 1, "n1", "n2", "n3")
			w.run(time.Second)
			c.fault(w, other)
			w.run(time.Minute)
			want := c.want
			if len(filling) == 1 {
				want = "n3"
			}
			if got := clone.Config.Primary; got != want {
				t.Errorf("after %s, with %v still copying, the clone is on %s; want %s", name, filling, got, want)
			}
		}
	}
}

// The clone has failed over to its filled replica, and the pin keeps the address on the unfilled one.
func TestPinYieldsToAnUnreadableClone(t *testing.T) {
	t.Parallel()
	w, other, clone := cloneGroup("n1", "n2")
	other.Config.Preferred, other.Stay, clone.Config.Primary = "n1", true, "n3"
	if w.run(time.Second); !other.Stay {
		t.Fatalf("a new leader did not wait for the source's node: %v", w.log)
	}
	w.run(time.Minute)
	if other.Stay || other.Config.Primary != "n3" || clone.Config.Primary != "n3" {
		t.Errorf("the group must follow the clone, but the leader did %v", w.log)
	}
}

func TestWinnerOfADisputeMustServeItsGroup(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(other, clone *storage.Volume)
		// ofClone and ofOther are parts of the refusals to let n2 win, or "" if it may win.
		ofClone, ofOther string
	}{
		"a healthy group":   {func(_, _ *storage.Volume) {}, "", ""},
		"a missing replica": {func(other, _ *storage.Volume) { other.Config.ISR = []string{"n1"} }, "add a replica of volume db on n2", ""},
		"a pin":             {func(other, _ *storage.Volume) { other.Config.Preferred, other.Stay = "n1", true }, "remove that pin", ""},
		"an unfilled clone": {func(_, clone *storage.Volume) { clone.Filling = []string{"n2"} }, "copying", "copying"},
		"no filled replica": {func(_, clone *storage.Volume) { clone.Filling = clone.Config.ISR }, "", ""},
		"an unfilled primary": {func(other, clone *storage.Volume) {
			other.Config.Primary, clone.Config.Primary, clone.Filling = "n2", "n2", []string{"n2"}
		}, "copying", ""},
	} {
		w, other, clone := cloneGroup()
		c.change(other, clone)
		for v, want := range map[*storage.Volume]string{clone: c.ofClone, other: c.ofOther} {
			if err := w.paths().RefuseWinner(v, "n2", false); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("with %s, the choice for %s returned %v; want %q", name, v.Name, err, want)
			}
		}
	}
}

func TestWinnerOfADisputeNeedsALink(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		winner string
		fault  func(map[string]lease.Seen)
	}{
		"no carrier":                    {"n2", func(l map[string]lease.Seen) { unplug(l, "n2") }},
		"no carrier on the primary too": {"n2", func(l map[string]lease.Seen) { unplug(l, "n1", "n2") }},
		"no carrier on the primary":     {"n1", func(l map[string]lease.Seen) { unplug(l, "n1") }},
		"a link that forwards nothing":  {"n2", func(l map[string]lease.Seen) { unreached(l, "n3", "n2") }},
	} {
		w, other, _ := cloneGroup()
		w.fault = c.fault
		if err := w.paths().RefuseWinner(other, c.winner, false); err == nil || !strings.Contains(err.Error(), "no working link") {
			t.Errorf("with %s, the choice returned %v", name, err)
		}
		if err := errors.Join(w.paths().RefuseWinner(other, c.winner, true), w.paths().RefuseWinner(other, "n3", false)); err != nil {
			t.Errorf("with %s, a forced choice or that of another node returned %v", name, err)
		}
	}
}
