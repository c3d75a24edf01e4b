package status

import (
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
	p := View{Node: "n1", Keys: Keys{Own: lease.Keys{Expires: ends}}, Leases: map[string]lease.Seen{
		"n2": {Renewal: lease.Renewal{Keys: lease.Keys{Expires: ends}}},
		"n3": {Renewal: lease.Renewal{Keys: lease.Keys{Expires: ends, RenewalError: "n1: request refused"}}}}}
	checkProblems(t, "on the leader", certificateProblems(p, nodes), degraded(api.ProblemNodeCertificateExpiring, "n3", ""))
	p.Leases, p.Keys.Own.RenewalError = nil, "no node responds"
	checkProblems(t, "on an isolated node", certificateProblems(p, nodes),
		degraded(api.ProblemNodeCertificateExpiring, "n1", ""))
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
	checkProblems(t, "during the rotation", keyProblems(p),
		degraded(api.ProblemNodeKeysOutdated, "n3", "clusteradm node replace n3"),
		degraded(api.ProblemClusterKeyRotationWaiting, wholeCluster, "clusteradm cluster rotate-keys --without n2"))
	// A command that repeats a flag has no action, so clients would not know that it is a last resort.
	both := p
	both.Keys.Change.Without = nil
	waiting := keyProblems(both)
	if len(waiting) != 1 {
		t.Fatalf("two nodes are away: got %+v, want one problem", waiting)
	}
	if a, _ := api.ActionOf(waiting[0].Command).Unpack(); !a.LastResort || a.Flags["without"] != "n2,n3" {
		t.Errorf("%s has the action %+v, want a last resort without n2,n3", waiting[0].Command, a)
	}
	p.Keys.Change.Phase, p.Members.Members["n3"].Index = identity.Done, 4
	checkProblems(t, "n3 has rejoined and is merely down", keyProblems(p))

	excluded := View{Node: "n3", Stale: true, Keys: Keys{Stranger: "n1"}, Raft: Raft{Voters: []string{"n1", "n2", "n3"}}}
	checkProblems(t, "on the excluded node", excludedFromRotationProblem(excluded),
		faulted(api.ProblemNodeKeysOutdated, "n3", "clusteradm leave --force"))
}
