package placement

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// attach attaches a volume to the host web1.
func (w *plannerWorld) attach(v *storage.Volume) *storage.Volume {
	export(w.state, "iqn.disk."+v.Name, v).Disk = v.Config.UUID
	v.Disk = &storage.Disk{Target: "iqn.disk." + v.Name, Hosts: []storage.DiskHost{{Name: "web1", Initiator: "iqn.web1"}}}
	return v
}

// login adds a session of an initiator to nodes.
func (w *plannerWorld) login(v *storage.Volume, initiator string, nodes ...string) {
	for _, n := range nodes {
		w.sessions[n] = append(w.sessions[n], api.Session{Target: v.Disk.Target, Initiator: initiator})
	}
}

// A replacement waits until the attached host has a path to another replica.
func TestReplacementKeepsTheLastPath(t *testing.T) {
	t.Parallel()
	for _, isr := range [][]string{{"n1", "n2"}, {"n2", "n1"}} { // the old replica is the primary, or it is not
		w := newPlannerWorld()
		v := w.attach(w.add("db", isr...))
		v.Replacing = map[string]string{"n1": "n2"}
		w.login(v, "iqn.web1", "n1")
		w.login(v, "iqn.other", "n2")
		w.run(time.Minute)
		blocking := w.paths().BlockingHosts(v, w.spots(), "n1")
		if len(w.log) > 0 || !slices.Equal(blocking, []string{"web1"}) {
			t.Errorf("%v: did %v, and waits for %v", isr, w.log, blocking)
		}
		if err := w.paths().RefuseLastPath(v, "n1"); err == nil || api.AsError(err).Code != api.CodeRefused {
			t.Errorf("%v: removing the last path: %v", isr, err)
		}
		w.login(v, "iqn.web1", "n2")
		if err := w.paths().RefuseLastPath(v, "n1"); err != nil {
			t.Errorf("%v: removing one of two paths: %v", isr, err)
		}
		if w.run(time.Minute); v.Config.InSync("n1") {
			t.Errorf("%v: the old replica stays after %v", isr, w.log)
		}
	}
}

// A host that is not logged in anywhere, for example because it is off, does not delay a
// replacement.
func TestReplacementIgnoresAbsentHosts(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.attach(w.add("db", "n1", "n2"))
	v.Replacing = map[string]string{"n1": "n2"}
	if w.run(time.Minute); v.Config.InSync("n1") {
		t.Errorf("the old replica stays after %v", w.log)
	}
}

// The leader does not move a primary to a node that an attached host cannot use, unless the primary
// has to go.
func TestPrimariesStayReachable(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	for _, id := range []string{"a", "b", "c"} {
		w.login(w.attach(w.add(id, "n1", "n2", "n3")), "iqn.web1", "n1")
	}
	if w.run(3 * balanceAfter); len(w.log) > 0 {
		t.Errorf("balancing did %v", w.log)
	}
	a := w.vols["a"]
	if to := w.paths().Destinations(a, w.spots())[0].Node; to != "n2" {
		t.Errorf("without another path, the volume of a stopping node goes to %q", to)
	}
	w.login(a, "iqn.web1", "n3")
	if to := w.paths().Destinations(a, w.spots())[0].Node; to != "n3" {
		t.Errorf("with a path over n3, the volume goes to %q", to)
	}
}

// The primary of a replaced replica must go to a node that the volume's initiators are logged in to.
func TestReplacementFollowsManualLogins(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1", "n2", "n3")
	v.Replacing = map[string]string{"n1": "n3"}
	export(w.state, "iqn.t", v)
	w.use("iqn.web1", 1, "n1", "n3")
	if w.run(time.Minute); v.Config.Primary != "n3" {
		t.Errorf("the initiator has no path to %s after %v", v.Config.Primary, w.log)
	}
}
