package placement

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// unbalancedWorld returns 30 volumes, of which n3 serves none.
func unbalancedWorld() *plannerWorld {
	w := newPlannerWorld()
	for i := range 15 {
		w.add(fmt.Sprint("a", i), "n1", "n2", "n3")
		w.add(fmt.Sprint("b", i), "n2", "n1", "n3")
	}
	return w
}

func TestAllSurplusPrimariesMoveAfterOneQuietPeriod(t *testing.T) {
	t.Parallel()
	w := unbalancedWorld()
	for i := 0; w.now < env.Boot(balanceAfter+20*time.Second); i++ {
		if i%20 == 0 { // a build system keeps creating volumes, whose first promotion is a new epoch
			w.add("new", "n1").State = storage.Creating
		}
		w.vols["new"].Config.Epoch++
		w.run(500 * time.Millisecond)
		w.vols["new"].State = storage.Ready
		moving := 0
		for _, v := range w.vols {
			if hasPreference(v) {
				moving++
			}
		}
		if moving > maxHandovers || moving > 0 && w.now < env.Boot(balanceAfter) {
			t.Fatalf("%d volumes are moving after %v", moving, time.Duration(w.now))
		}
	}
	if got := w.spots()[2].Primaries; got != 10 || len(w.log) != 20 { // each move also clears its preference
		t.Errorf("n3 serves %d of 31 volumes after %v", got, w.log)
	}
}

func TestADisturbanceRestartsTheQuietPeriod(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*plannerWorld){
		"a failover":         func(w *plannerWorld) { w.vols["a0"].Config.Primary = "n2" },
		"a dropped replica":  func(w *plannerWorld) { w.vols["a0"].Config.ISR = []string{"n1", "n3"} },
		"a node that drains": func(w *plannerWorld) { w.online["n2"] = StorageNode{Node: "n2"} },
	} {
		w := unbalancedWorld()
		w.run(balanceAfter - time.Second)
		disturb(w)
		if w.run(balanceAfter - time.Second); len(w.log) > 0 {
			t.Errorf("%s does not delay %v", name, w.log)
		}
		if w.run(5 * time.Second); len(w.log) == 0 {
			t.Errorf("nothing moves one quiet period after %s", name)
		}
	}
}

func TestUnfinishedHandoversCountAsDone(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	for _, id := range []string{"a", "b", "c", "d"} {
		w.add(id, "n1", "n2")
	}
	w.run(balanceAfter)
	for _, id := range []string{"a", "b"} {
		w.vols[id].Config.Preferred, w.vols[id].Config.Epoch = "n2", 2
		w.t.quiet.expect([]*storage.Volume{w.vols[id]}, "n2")
	}
	if w.run(time.Minute); len(w.log) > 0 {
		t.Errorf("the balance overshoots with %v", w.log)
	}
}

func TestOnlyAnotherPartysHandoverIsADisturbance(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{true, false} {
		w := newPlannerWorld()
		v := w.add("a", "n1", "n2")
		var q quietPeriod
		q.observe(1, nil, w.vols)
		v.Config.Preferred = "n2"
		want := env.Boot(2) // a handover that does not finish disturbs only once
		if own {
			q.expect([]*storage.Volume{v}, "n2")
			want = 1
		}
		q.observe(2, nil, w.vols)
		if q.observe(3, nil, w.vols); q.began != want {
			t.Errorf("own handover %v: the quiet period began at %d, want %d", own, q.began, want)
		}
	}
}
