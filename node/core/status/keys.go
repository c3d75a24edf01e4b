package status

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// Keys is this node's view of the cluster's keys.
type Keys struct {
	Own    lease.Keys      // the keys that this node has
	Change identity.Change // the last key rotation, from the cluster state
	// Stranger is a member whose certificate was signed by another CA, or "" if there is none.
	Stranger string
	// Early is the time at which this node's certificate becomes valid. It is set only if the local
	// clock is before that time. Clock is the local time.
	Early, Clock time.Time
}

// certificateProblems reports the nodes whose certificates are expiring and have not been renewed.
// The leader has this information for all nodes, and any other node only for itself.
func certificateProblems(p View, nodes []api.Node) (out []api.Problem) {
	for _, n := range nodes {
		k := p.Leases[n.Name].Keys
		if n.Name == p.Node {
			k = p.Keys.Own
		}
		if k.Trouble == "" {
			continue
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded,
			What: fmt.Sprintf("the certificate of node %s ends on %s and is not renewed", n.Name,
				k.Ends.Format(time.DateOnly)),
			Cause: k.Trouble,
			Action: "see that " + n.Name + " reaches a node with the authority's key, which every voter but a witness has, " +
				"and that the clocks are right; it tries again by itself. Without a certificate nobody lets the node in"})
	}
	return out
}

// keyProblems reports a key rotation that is waiting for absent nodes, and the nodes that were
// excluded from a rotation.
func keyProblems(p View) (out []api.Problem) {
	c := p.Keys.Change
	if p.Stale || p.Leases == nil || c.Number == 0 {
		return nil
	}
	var away []string
	for _, r := range p.Members.List() {
		l := p.Leases[r.Name]
		there := l.Renewed && l.Left > 0
		if index, left := c.Without[r.Name]; left && index == r.Index && !there {
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				What:    "node " + r.Name + " does not have the cluster's present keys",
				Cause:   "it was away when they were changed, and left out",
				Action:  "remove it, and let it join anew: clusteradm leave --force on it, then clusteradm join",
				Command: "clusteradm node remove " + r.Name})
		} else if c.Open() && c.TakesPart(&r) && !there {
			away = append(away, r.Name)
		}
	}
	if len(away) > 0 {
		names := strings.Join(away, ", ")
		out = append(out, api.Problem{Severity: api.HealthDegraded,
			What:    "the change of the cluster's keys waits for " + names,
			Cause:   "who is away has only the old keys, which are worth something until then",
			Action:  "start clusterd there; or leave it out, and it has to join anew",
			Command: "clusteradm cluster rotate-keys --without " + strings.Join(away, " --without ")})
	}
	return out
}

// leftOutProblem reports that this node was excluded from a key rotation.
func leftOutProblem(p View) []api.Problem {
	// A node without a Raft log cannot determine whose keys are newer. withoutLog covers that case.
	if !p.Stale || p.Keys.Stranger == "" || len(p.Raft.Voters) == 0 {
		return nil
	}
	return []api.Problem{{Severity: api.HealthFaulted,
		What: "node " + p.Node + " does not have the cluster's present keys",
		Cause: p.Keys.Stranger + " presents a certificate that another authority has signed: " +
			"the keys were changed while this node was away, and it was left out",
		Action: "remove it on a member (clusteradm node remove " + p.Node + "), " +
			"and here let it forget its cluster; then it can join anew",
		Command: "clusteradm leave --force"}}
}
