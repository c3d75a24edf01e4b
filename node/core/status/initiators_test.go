package status

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestUnknownInitiators(t *testing.T) {
	t.Parallel()
	const own = "iqn.2026-11.io.blockhouse:node.n2"
	nodes := []api.Node{
		{Name: "n1", State: api.NodeOnline, Raft: "192.0.2.1:7421", Initiator: "iqn.2026-11.io.blockhouse:node.n1"},
		{Name: "n2", State: api.NodeOnline, Raft: "192.0.2.2:7421", Portals: []string{"198.51.100.2:3260"}, Initiator: own},
		{Name: "n3", State: api.NodeOnline, Raft: "127.0.0.3:7421"},
	}
	const reported = "iqn.1993-08.org.debian:01:reported"
	all := &members.State{Members: map[string]*members.Record{"n2": {OtherInitiators: []string{reported}}}}
	for _, c := range []struct {
		what, address, initiator string
		want                     bool
	}{
		{"its own name", "192.0.2.2:50000", strings.ToUpper(own), false},
		{"a name that it has reported", "192.0.2.2:50000", reported, false},
		{"open-iscsi's first name", "192.0.2.2:50000", "iqn.1993-08.org.debian:01:abc", true},
		{"over the storage network", "198.51.100.2:50000", "iqn.1993-08.org.debian:01:abc", true},
		{"a host that is not a node", "192.0.2.9:50000", "iqn.1993-08.org.debian:01:abc", false},
		{"several nodes on one machine", "127.0.0.3:50000", "iqn.1993-08.org.debian:01:abc", false},
	} {
		leases := map[string]lease.Seen{
			"n1": {Renewal: lease.Renewal{Sessions: []api.Session{{Address: c.address, Initiator: c.initiator}}}}}
		if got := unknownInitiatorProblems(nodes, all, leases, nil); len(got) > 0 {
			t.Errorf("%s is a problem although no fence must cover it: %+v", c.what, got)
		}
		got := unknownInitiatorProblems(nodes, all, leases, map[string]bool{"n2": true, "n3": true})
		var want []wantProblem
		if c.want {
			want = append(want, degraded(api.ProblemNodeUnknownInitiator, "n2", ""))
		}
		checkProblems(t, c.what, got, want...)
		if len(got) > 0 && (!strings.Contains(got[0].Cause, c.initiator) || !strings.Contains(got[0].Action, own)) {
			t.Errorf("%s: %+v", c.what, got)
		}
	}
}

func TestSharedInitiators(t *testing.T) {
	t.Parallel()
	const cloned, outside = "iqn.1993-08.org.debian:01:cloned", "iqn.1993-08.org.debian:01:outside"
	all := &members.State{Members: map[string]*members.Record{}}
	for i, r := range []*members.Record{
		{Name: "n1", OtherInitiators: []string{cloned}},
		{Name: "n2", OtherInitiators: []string{cloned}},
		{Name: "n3", OtherInitiators: []string{outside}, InitiatorsElsewhere: []string{outside}},
		{Name: "n4", OtherInitiators: []string{"iqn.1993-08.org.debian:01:n4"}},
	} {
		r.Index, r.Status = i+1, members.Member
		all.Members[r.Name] = r
	}
	checkProblems(t, "clones, and a host that is not a node", sharedInitiatorProblems(all),
		degraded(api.ProblemNodeUnknownInitiator, "n1", ""), degraded(api.ProblemNodeUnknownInitiator, "n2", ""),
		degraded(api.ProblemNodeUnknownInitiator, "n3", ""))
}
