package services

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// A restart of a frozen service would leave it stopped, and a move would never complete.
func TestFrozenServiceRefusesChanges(t *testing.T) {
	t.Parallel()
	yes, no := true, false
	x := &service.Service{Spec: service.Spec{Name: "web"}, Frozen: true}
	for _, q := range []api.ServiceChange{{Restart: true}, {To: "n2"}, {Disabled: &yes}, {Disabled: &no}} {
		if refuseIneffective(of(x), "web", q) == nil {
			t.Errorf("%+v is done", q)
		}
		if err := refuseIneffective(of(&service.Service{}), "web", q); err != nil {
			t.Errorf("%+v of one that is not frozen: %v", q, err)
		}
	}
	if err := refuseIneffective(of(x), "web", api.ServiceChange{Frozen: &no}); err != nil {
		t.Errorf("it stays frozen: %v", err)
	}
}

func of(x *service.Service) plan.Cluster {
	return plan.Cluster{Services: &service.State{Services: map[string]*service.Service{"web": x}}}
}

// While all services are locked, requests to start, restart or move a service are refused.
func TestNothingStartsWhileServicesAreLocked(t *testing.T) {
	t.Parallel()
	yes, no := true, false
	all := of(&service.Service{})
	all.Locked = true
	for _, c := range []struct {
		q    api.ServiceChange
		done bool
	}{
		{api.ServiceChange{Restart: true}, false}, {api.ServiceChange{To: "n2"}, false},
		{api.ServiceChange{Disabled: &no}, false}, {api.ServiceChange{Disabled: &yes}, true},
		{api.ServiceChange{Frozen: &yes}, true},
	} {
		if err := refuseIneffective(all, "web", c.q); (err == nil) != c.done {
			t.Errorf("%+v: %v", c.q, err)
		}
	}
}

// The error for an invalid name suggests a valid one.
func TestInvalidNames(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]string{"my db": "my-db", " db": "db", "my db!": "my-db", "_x": "x", "../etc": "etc"} {
		if err := checkName(name); err == nil || !strings.HasPrefix(api.AsError(err).Next, "clusteradm service add "+next+" with") {
			t.Errorf("%q: %v", name, api.AsError(err))
		}
	}
	if err := checkName("My_db-1.2"); err != nil {
		t.Error(err)
	}
	if checkName("") == nil {
		t.Error("none is a name")
	}
}

// A foreign disk is recognized under any name, so target-level fencing does not free its service.
func TestDisksAreNamedByTheirPath(t *testing.T) {
	t.Parallel()
	for device, want := range map[string]string{"LABEL=db": "/dev/disk/by-label/db",
		`UUID="1-2"`: "/dev/disk/by-uuid/1-2", "/dev/sdb": "/dev/sdb", "": ""} {
		r := api.ServiceResource{Type: "fs", Name: "fs", Params: map[string]string{"device": device, "directory": "/srv"}}
		got := byPath(r)
		if got["device"] != want || got["directory"] != "/srv" || r.Params["device"] != device {
			t.Errorf("%q is %v", device, got)
		}
		s := service.Spec{Resources: []service.Resource{{Type: "fs", Params: got}}}
		if (s.Uncut() != "") != (device != "") {
			t.Errorf("%q: a fence by targets is enough", device)
		}
	}
}

// A request that cannot be carried out now leaves no desired state that would take effect later.
func TestRefusedRequestDoesNotStayPending(t *testing.T) {
	t.Parallel()
	yes, no := true, false
	stuck := &service.Owner{Node: "n1", Phase: service.Stuck}
	for _, c := range []struct {
		owner *service.Owner
		q     api.ServiceChange
		done  bool
	}{
		{nil, api.ServiceChange{To: "n2"}, false},
		{nil, api.ServiceChange{To: "n2", Disabled: &no}, true},
		{stuck, api.ServiceChange{Disabled: &no}, false},
		{stuck, api.ServiceChange{To: "n2", Disabled: &no}, false},
		{stuck, api.ServiceChange{Disabled: &yes}, true},
		{&service.Owner{Node: "n1", Phase: service.Started}, api.ServiceChange{Restart: true}, false},
		{&service.Owner{Node: "n1", Phase: service.Started}, api.ServiceChange{Disabled: &no}, true},
	} {
		x := &service.Service{Spec: service.Spec{Name: "web"}, Disabled: true, Owner: c.owner}
		if err := refuseIneffective(of(x), "web", c.q); (err == nil) != c.done {
			t.Errorf("%+v of %+v: %v", c.q, c.owner, err)
		}
	}
}

// A restart of a stuck service is refused, and so is a move to a node that does not accept the
// service.
func TestImpossibleRestartsAndMoves(t *testing.T) {
	t.Parallel()
	x := &service.Service{Spec: service.Spec{Name: "web"}, Owner: &service.Owner{Node: "n1", Phase: service.Stuck}}
	c := of(x)
	c.Nodes = []plan.Node{{Name: "n1", Member: true, Up: true}, {Name: "n2", Member: true, Up: true}}
	if err := refuseIneffective(c, "web", api.ServiceChange{Restart: true}); err == nil ||
		!strings.Contains(err.Error(), "n1 failed to stop the service") {
		t.Errorf("restart of a stuck one: %v", err)
	}
	x.Owner.Phase = service.Started
	if err := refuseIneffective(c, "web", api.ServiceChange{Restart: true}); err != nil {
		t.Errorf("restart of one that runs: %v", err)
	}

	x.Owner, c.Services.Standby = nil, map[string]bool{"n1": true, "n2": true}
	if err := refuseIneffective(c, "web", api.ServiceChange{To: "n2"}); err == nil ||
		!strings.Contains(err.Error(), "n2 is in standby") {
		t.Errorf("move to a node in standby: %v", err)
	}
	if err := refuseIneffective(c, "web", api.ServiceChange{To: "n1"}); err == nil ||
		api.AsError(err).Next != "clusteradm node standby --off n1" {
		t.Errorf("what helps a move to n1: %+v", api.AsError(err))
	}
	delete(c.Services.Standby, "n2")
	if err := refuseIneffective(c, "web", api.ServiceChange{To: "n2"}); err != nil {
		t.Errorf("move to a node that takes it: %v", err)
	}
}
