package targets

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// The list contains the recorded portals with the states that their nodes report. The state is
// unknown if a node sends no report.
func TestPortalsOf(t *testing.T) {
	t.Parallel()
	rec := func(name string, index int, added ...string) *members.Record {
		return &members.Record{Name: name, Index: index, Roles: members.Roles{Storage: true},
			Addresses: members.Addresses{ISCSI: []string{"10.0.0.1:3260"}}, Portals: added}
	}
	w := &members.Record{Name: "w", Index: 3, Roles: members.Roles{Witness: true},
		Addresses: members.Addresses{ISCSI: []string{"10.0.0.3:3260"}}}
	p := status.View{Members: &members.State{Members: map[string]*members.Record{"n1": rec("n1", 1, "10.0.0.2:3260",
		"10.0.0.4:3260"), "n2": rec("n2", 2, "10.0.0.5:3260"), "w": w}},
		Leases: map[string]lease.Seen{"n1": {Renewal: lease.Renewal{Workers: map[string]api.Worker{"storage": {State: "serving", Portals: []api.Portal{
			{Node: "n1", Address: "0.0.0.0:3260", From: "file", State: "open"},
			{Node: "n1", Address: "10.0.0.2:3260", From: "cluster", State: "failed", Error: "held"},
			{Node: "n1", Address: "10.0.0.9:3260", From: "cluster", State: "open"}, // removed in the meantime
		}}}}}}}
	want := []api.Portal{
		{Node: "n1", Address: "10.0.0.1:3260", From: "file", State: "open"},
		{Node: "n1", Address: "10.0.0.2:3260", From: "cluster", State: "failed", Error: "held"},
		{Node: "n1", Address: "10.0.0.4:3260", From: "cluster", State: "opening"},
		{Node: "n2", Address: "10.0.0.1:3260", From: "file", State: "unknown"},
		{Node: "n2", Address: "10.0.0.5:3260", From: "cluster", State: "unknown"},
	}
	if diff := cmp.Diff(want, portals(p)); diff != "" {
		t.Error(diff)
	}
	p.Stale = true
	for _, x := range portals(p) {
		if x.State != "unknown" || x.Error != "" {
			t.Errorf("in a stale view: %+v", x)
		}
	}
}

// If no node has a floating address, its portal must not appear healthy. This also applies to a
// manually added portal, which is open on every node.
func TestFloatingAddressOnNoNode(t *testing.T) {
	t.Parallel()
	n1 := &members.Record{Name: "n1", Index: 1, Roles: members.Roles{Storage: true},
		Takeover: map[string]string{"10.0.0.9": members.TakeoverServe}, Portals: []string{"10.0.0.9:3260"}}
	n2 := &members.Record{Name: "n2", Index: 2, Roles: members.Roles{Storage: true}}
	said := func(ps ...api.Portal) lease.Seen {
		return lease.Seen{Renewal: lease.Renewal{Workers: map[string]api.Worker{"storage": {State: "serving", Portals: ps}}}}
	}
	p := status.View{Members: &members.State{Members: map[string]*members.Record{"n1": n1, "n2": n2}},
		Leases: map[string]lease.Seen{
			"n1": said(api.Portal{Node: "n1", Address: "10.0.0.9:3260", From: "cluster", State: "open"}),
			"n2": said(api.Portal{Node: "n2", Address: "10.0.0.9", From: "takeover", State: "failed", Error: "not permitted"}),
		}}

	want := []api.Portal{{Node: "n1", Address: "10.0.0.9:3260", From: "cluster", State: "failed", Error: "not permitted",
		Takeover: "serve", Holder: "n2"}}
	if diff := cmp.Diff(want, portals(p)); diff != "" {
		t.Error(diff)
	}
	l := portalProblems(p)
	if len(l) != 1 || l[0].Code != api.ProblemPortalTakeoverFailed || l[0].Kind != "portal" || l[0].Name != "10.0.0.9:3260" ||
		l[0].Cause != "n2 cannot take over the address: not permitted" ||
		l[0].Command != "clusteradm portal takeover n1 10.0.0.9 none" {
		t.Errorf("%+v", l)
	}
}

func TestPortalThatCannotListenIsAProblem(t *testing.T) {
	t.Parallel()
	n1 := &members.Record{Name: "n1", Roles: members.Roles{Storage: true}, Portals: []string{"10.0.0.2:3260"}}
	worker := api.Worker{State: "serving", Portals: []api.Portal{
		{Node: "n1", Address: "10.0.0.2:3260", From: "cluster", State: "failed", Error: "address in use"}}}
	got := portalProblems(status.View{Members: &members.State{Members: map[string]*members.Record{"n1": n1}},
		Leases: map[string]lease.Seen{
			"n1": {Left: 1, Renewal: lease.Renewal{Workers: map[string]api.Worker{"storage": worker}}}}})
	if len(got) != 1 || got[0].Code != api.ProblemPortalListenFailed || got[0].Name != "10.0.0.2:3260" {
		t.Errorf("problems: %+v", got)
	}
}
