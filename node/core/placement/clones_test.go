package placement

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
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

func TestLeaderKeepsACloneReadable(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*plannerWorld){
		"a slow disk": func(w *plannerWorld) { w.fault = slowDiskOn("n1") },
		"a lost path": func(w *plannerWorld) { delete(w.sessions, "n1") },
	} {
		for want, filling := range map[string][]string{"n1": {"n2", "n3"}, "n2": nil, "n3": {"n2"}} {
			w, _, clone := cloneGroup(filling...)
			w.use("a", 1, "n1", "n2", "n3")
			w.run(time.Second)
			fault(w)
			w.run(time.Minute)
			if got := clone.Config.Primary; got != want {
				t.Errorf("after %s, with %v still copying, the clone is on %s; want %s", name, filling, got, want)
			}
		}
	}
}
