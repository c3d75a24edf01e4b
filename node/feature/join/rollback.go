package join

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// This file handles nodes that return after a rollback of the Raft log with state from a history
// that the cluster has discarded (docs/design/rollback.md).

// reconcile adapts the admission of a node to what that node did in a discarded history.
//
// A node that had a higher incarnation there continues above it.
//
// A certificate with another node number belongs to a machine that replaced the recorded one there.
// That machine does not inherit the fence methods, except those that were set after the fence.
func (jo *Joins) reconcile(ctx context.Context, rec *members.Record, q *admission, admit *members.Admit) error {
	replaced := q.caller.Number != 0 && q.caller.Number != rec.Index && q.caller.Key != rec.Key
	if replaced {
		if _, err := jo.fences.ForgetMethods(ctx, rec.Name, rec.Changed); err != nil {
			return err
		}
	}
	if q.Incarnation > rec.Incarnation {
		admit.Above = q.Incarnation
	}
	if replaced {
		admit.Key = q.caller.Key
	}
	return nil
}

// RefusedAsUnknown records that peer refused a stream because it does not know this node.
func (jo *Joins) RefusedAsUnknown(peer string) {
	jo.mu.Lock()
	defer jo.mu.Unlock()
	if jo.mu.unknownTo == "" {
		jo.mu.unknownSince = jo.Clock.Now()
	}
	jo.mu.unknownTo = peer
}

// Excluded returns the name of a peer whose history this node cannot rejoin, or "" if there is
// none. Either this node joined in a history that a rollback discarded, or the peer has newer keys.
func (jo *Joins) Excluded() string {
	if other := jo.Standing.Get().Other; other != nil && other.NewKeys {
		return other.Node
	}
	jo.mu.Lock()
	defer jo.mu.Unlock()
	if !excluded(jo.mu.unknownSince, jo.Clock.Now(), jo.Config.Times().TTL) || !jo.StateIsEmpty() {
		return ""
	}
	return jo.mu.unknownTo
}

// excluded reports whether a refusal has lasted longer than a peer needs to learn of a new member.
func excluded(since, now env.Boot, ttl time.Duration) bool {
	return since != 0 && now.Sub(since) > 2*ttl
}

// notAMember is the problem of a node that joined in a history that a rollback discarded.
func notAMember(node, peer string) api.Problem {
	return api.Problem{Severity: api.HealthFaulted, Code: api.ProblemNodeMembershipDiscarded, Kind: "node", Name: node,
		What: "node " + node + " is not a member of the cluster",
		Cause: peer + " does not know this node, because the cluster was restored or its quorum was forced from a " +
			"state that predates the join of " + node,
		Action:  "make this node leave the cluster by force, then join it again with a new token; its volume files are kept",
		Command: "clusteradm leave --force"}
}
