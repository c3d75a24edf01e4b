package placement

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// The holder's cable is pulled, and only a guest on that node still has a session.
func TestAGuestProvesNoLink(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	a := w.add("a", "n1", "n2")
	bind(w.state, a)
	w.sessions["n1"] = []api.Session{
		{Target: "iqn.t", Initiator: "qemu", LUNs: []int{1}, Local: floating + ":3260", Address: floating + ":50000"}}
	w.fault = func(l map[string]lease.Seen) {
		holder := l["n1"]
		holder.Workers = map[string]api.Worker{"storage": {Portals: []api.Portal{{Address: floating, From: "takeover", State: "open"}}}}
		l["n1"] = holder
		for _, node := range []string{"n2", "n3"} {
			reportLink(l, node, LinkReport{Probes: map[string]bool{floating: false}})
		}
	}
	if w.run(time.Minute); a.Config.Primary != "n2" {
		t.Errorf("did %v", w.log)
	}
	if r := w.state.Paths["iqn.t"]["qemu"]; r != nil && r.From != "" {
		t.Errorf("the floating address is recorded as that of a host: %+v", r)
	}
}

// The holder's link forwards nothing, and a guest with its own address behind the bridge still has a session.
func TestTwoNodesThatReachHostsOutweighASession(t *testing.T) {
	t.Parallel()
	for witnesses, want := range []string{"n1", "n1", "n2"} {
		w := newPlannerWorld()
		a := w.add("a", "n1", "n2")
		bind(w.state, a)
		w.sessions["n1"] = []api.Session{
			{Target: "iqn.t", Initiator: "inner", LUNs: []int{1}, Local: floating + ":3260", Address: "192.0.2.77:50000"}}
		w.fault = func(l map[string]lease.Seen) {
			holder := l["n1"]
			holder.Workers = map[string]api.Worker{"storage": {Portals: []api.Portal{{Address: floating, From: "takeover", State: "open"}}}}
			l["n1"] = holder
			for i, node := range []string{"n2", "n3"} {
				r := LinkReport{Probes: map[string]bool{floating: false}}
				if i < witnesses {
					r.ReachesHosts = []string{floating}
				}
				reportLink(l, node, r)
			}
		}
		if w.run(time.Minute); a.Config.Primary != want {
			t.Errorf("with %d nodes that reach a host: did %v", witnesses, w.log)
		}
	}
}

func TestAGuestKeepsNoVolumeFromOtherMachines(t *testing.T) {
	t.Parallel()
	for from, want := range map[string]string{"192.0.2.9": "n2", "192.0.2.2": "n1"} { // the latter is another guest
		w := newPlannerWorld()
		v := w.add("db", "n1", "n2")
		export(w.state, "iqn.t", v)
		session := func(initiator, from, to string) api.Session {
			return api.Session{Target: "iqn.t", Initiator: initiator, LUNs: []int{1}, Address: from + ":50000", Local: to + ":3260"}
		}
		w.sessions["n1"] = []api.Session{session("guest", "192.0.2.1", "192.0.2.1"), session("other", from, "192.0.2.1")}
		w.sessions["n2"] = []api.Session{session("other", from, "192.0.2.2")}
		w.run(time.Second)
		w.sessions["n1"] = w.sessions["n1"][:1]
		if w.run(5 * time.Minute); v.Config.Primary != want || len(w.log) > 2 {
			t.Errorf("with a host at %s: did %v", from, w.log)
		}
	}
}
