package status

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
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
func certificateProblems(p View, nodes []api.Node) (out problems) {
	for _, n := range nodes {
		k := p.Leases[n.Name].Keys
		if n.Name == p.Node {
			k = p.Keys.Own
		}
		if k.RenewalError == "" {
			continue
		}
		out.add(api.ProblemNodeCertificateExpiring, n.Name, api.Problem{Severity: api.HealthDegraded,
			What: fmt.Sprintf("the certificate of node %s expires on %s and could not be renewed", n.Name,
				k.Expires.Format(time.DateOnly)),
			Cause: k.RenewalError,
			Action: "check that the clocks are correct and that " + n.Name + " can reach a node with the CA key " +
				"(any voter except a witness); the renewal is retried automatically. " +
				"Other nodes refuse a node whose certificate has expired"})
	}
	return out
}

// keyProblems reports a key rotation that is waiting for absent nodes, and the nodes that were
// excluded from a rotation.
func keyProblems(p View) (out problems) {
	c := p.Keys.Change
	if p.Stale || p.Leases == nil || c.Number == 0 {
		return nil
	}
	var away []string
	for _, r := range p.Members.List() {
		l := p.Leases[r.Name]
		there := l.Renewed && l.Left > 0
		if index, left := c.Without[r.Name]; left && index == r.Index && !there {
			out.add(api.ProblemNodeKeysOutdated, r.Name, api.Problem{Severity: api.HealthDegraded,
				What:    "node " + r.Name + " does not have the cluster's current keys",
				Cause:   "the node was down during a key rotation and was excluded from it",
				Action:  "remove the node and its replicas; then run clusteradm leave --force and clusteradm join on it",
				Command: advice.Run("node replace %s", r.Name)})
		} else if c.Open() && c.TakesPart(&r) && !there {
			away = append(away, r.Name)
		}
	}
	if len(away) > 0 {
		names := strings.Join(away, ", ")
		out.add(api.ProblemClusterKeyRotationWaiting, wholeCluster, api.Problem{Severity: api.HealthDegraded,
			What:    "the key rotation is waiting for " + names,
			Cause:   "a node that is down cannot receive the new keys; the old keys remain valid until the rotation is complete",
			Action:  "start clusterd on " + names + "; alternatively, exclude a node from the rotation and join it again later",
			Command: advice.Run("cluster rotate-keys --without %s", strings.Join(away, ","))})
	}
	return out
}

// excludedFromRotationProblem reports that this node was excluded from a key rotation.
func excludedFromRotationProblem(p View) (out problems) {
	// A node without a Raft log cannot determine whose keys are newer. missingLogAdvice covers that
	// case.
	if !p.Stale || p.Keys.Stranger == "" || len(p.Raft.Voters) == 0 {
		return nil
	}
	out.add(api.ProblemNodeKeysOutdated, p.Node, api.Problem{Severity: api.HealthFaulted,
		What: "node " + p.Node + " does not have the cluster's current keys",
		Cause: p.Keys.Stranger + " presents a certificate from a different CA, " +
			"so this node was excluded from a key rotation while it was down",
		Action: "run " + advice.Run("node replace %s", p.Node) + " on another node; " +
			"then make this node leave the cluster and join it again",
		Command: "clusteradm leave --force"})
	return out
}
