package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// Status reports a node whose certificate is expiring, with the date, but only if renewal fails.
func TestCertificateProblems(t *testing.T) {
	t.Parallel()
	ends := time.Date(2031, 12, 22, 10, 0, 0, 0, time.UTC)
	nodes := []api.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
	p := View{Node: "n1", Keys: Keys{Own: lease.Keys{Ends: ends}}, Leases: map[string]lease.Seen{
		"n2": {Renewal: lease.Renewal{Keys: lease.Keys{Ends: ends}}},
		"n3": {Renewal: lease.Renewal{Keys: lease.Keys{Ends: ends, Trouble: "n1: it says no"}}}}}
	got := certificateProblems(p, nodes)
	if len(got) != 1 || !strings.Contains(got[0].What, "n3 ends on 2031-12-22") || got[0].Cause != "n1: it says no" {
		t.Errorf("%+v", got)
	}
	p.Leases, p.Keys.Own.Trouble = nil, "nobody answers"
	if got := certificateProblems(p, nodes); len(got) != 1 || !strings.Contains(got[0].What, "node n1 ") {
		t.Errorf("a node that hears nobody: %+v", got)
	}
}

// Status reports the nodes that hold up a key rotation, and an excluded node until it has rejoined.
func TestKeyProblems(t *testing.T) {
	t.Parallel()
	there := lease.Seen{Renewed: true, Left: 1}
	p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{
		"n1": {Name: "n1", Index: 1, Status: members.Member},
		"n2": {Name: "n2", Index: 2, Status: members.Fenced},
		"n3": {Name: "n3", Index: 3, Status: members.Fenced}}},
		Leases: map[string]lease.Seen{"n1": there},
		Keys:   Keys{Change: identity.Change{Number: 1, Phase: identity.Spread, Without: map[string]int{"n3": 3}}}}
	got := keyProblems(p)
	if len(got) != 2 || !strings.Contains(got[0].What, "n3 does not have") ||
		!strings.Contains(got[1].What, "waits for n2") ||
		got[1].Command != "clusteradm cluster rotate-keys --without n2" {
		t.Errorf("%+v", got)
	}
	p.Keys.Change.Phase, p.Members.Members["n3"].Index = identity.Done, 4
	if got := keyProblems(p); len(got) != 0 {
		t.Errorf("n3 has joined again and is only away: %+v", got)
	}
}
