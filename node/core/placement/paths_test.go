package placement

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// attach attaches a volume to the host web1.
func attach(v *storage.Volume) *storage.Volume {
	v.Disk = &storage.Disk{Target: "iqn.disk." + v.Name, Hosts: []storage.DiskHost{{Name: "web1", Initiator: "iqn.web1"}}}
	return v
}

// login adds a session of an initiator to nodes.
func (w *plannerWorld) login(v *storage.Volume, initiator string, nodes ...string) {
	for _, n := range nodes {
		s := w.online[n]
		s.Sessions = append(s.Sessions, api.Session{Target: v.Disk.Target, Initiator: initiator})
		w.online[n] = s
	}
}

// A replacement waits until the attached host has a path to another replica.
func TestReplacementKeepsTheLastPath(t *testing.T) {
	t.Parallel()
	for _, isr := range [][]string{{"n1", "n2"}, {"n2", "n1"}} { // the old replica is the primary, or it is not
		w := newPlannerWorld()
		v := attach(w.add("db", isr...))
		v.Replacing = map[string]string{"n1": "n2"}
		w.login(v, "iqn.web1", "n1")
		w.login(v, "iqn.other", "n2")
		w.run(time.Minute)
		spots := StorageNodes(w.online, w.vols)
		if len(w.log) > 0 || !slices.Equal(BlockingHosts(v, spots, "n1"), []string{"web1"}) {
			t.Errorf("%v: did %v, and waits for %v", isr, w.log, BlockingHosts(v, spots, "n1"))
		}
		if err := RefuseLastPath(v, spots, "n1"); err == nil || api.AsError(err).Code != api.CodeRefused {
			t.Errorf("%v: removing the last path: %v", isr, err)
		}
		w.login(v, "iqn.web1", "n2")
		if err := RefuseLastPath(v, StorageNodes(w.online, w.vols), "n1"); err != nil {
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
	v := attach(w.add("db", "n1", "n2"))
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
		w.login(attach(w.add(id, "n1", "n2", "n3")), "iqn.web1", "n1")
	}
	if w.run(3 * balanceAfter); len(w.log) > 0 {
		t.Errorf("balancing did %v", w.log)
	}
	a := w.vols["a"]
	if to := NextPrimary(a, StorageNodes(w.online, w.vols), Logins{}); to != "n2" {
		t.Errorf("without another path, the volume of a stopping node goes to %q", to)
	}
	w.login(a, "iqn.web1", "n3")
	if to := NextPrimary(a, StorageNodes(w.online, w.vols), Logins{}); to != "n3" {
		t.Errorf("with a path over n3, the volume goes to %q", to)
	}
}

// The primary of a replaced replica must go to a node that the volume's initiators are logged in to.
func TestReplacementFollowsManualLogins(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	v := w.add("db", "n1", "n2", "n3")
	v.Replacing = map[string]string{"n1": "n3"}
	w.t.Targets = map[string]*storage.Target{"iqn.t": {IQN: "iqn.t", LUNs: map[int]*storage.LUN{1: {Volume: "db"}}}}
	for _, n := range []string{"n1", "n3"} {
		s := w.online[n]
		s.Sessions = []api.Session{{Target: "iqn.t", Initiator: "iqn.web1"}}
		w.online[n] = s
	}
	if w.run(time.Minute); v.Config.Primary != "n3" {
		t.Errorf("the initiator has no path to %s after %v", v.Config.Primary, w.log)
	}
}
