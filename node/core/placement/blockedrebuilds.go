package placement

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// BlockedRebuilds returns one problem for each reason for which no node can take a lost replica. A lack
// of space is reported at once, so that an operator can act during the delay. The other reasons are
// reported after the delay, because they are normal while a node reboots.
func (c *Cluster) BlockedRebuilds(h Healing) (out []api.Problem) {
	moves, _ := c.Heal(h)
	for _, reason := range []string{noSpace, noOtherNode, noUsable} {
		var stuck []api.Move
		for _, m := range moves {
			if m.State == api.MoveBlocked && m.Reason == reason && c.reportsBlock(h, m) {
				stuck = append(stuck, m)
			}
		}
		if len(stuck) > 0 {
			out = append(out, c.blockedRebuildProblem(stuck))
		}
	}
	return out
}

func (c *Cluster) reportsBlock(h Healing, m api.Move) bool {
	l := loss{uuid: m.UUID, node: m.From}
	r := c.view.Members.Members[m.From]
	if r != nil {
		l.incarnation = r.Incarnation
	}
	switch {
	case h.Off && !c.urgent(l):
		return false
	case m.Reason == noSpace:
		return true
	case m.Reason == noOtherNode && (r == nil || r.Active()):
		return false // the problem of the volume has the remedy
	case c.urgent(l):
		return false // the new node is starting, or has a problem of its own
	}
	return c.left(h, l) <= 0
}

// blockedRebuildProblem describes moves that are blocked for the same reason.
func (c *Cluster) blockedRebuildProblem(moves []api.Move) api.Problem {
	m := moves[0]
	x := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemClusterRebuildBlocked, Kind: "cluster",
		What: "the lost replica of volume " + m.Volume + " cannot be rebuilt", Cause: m.Reason}
	if len(moves) > 1 {
		x.What = fmt.Sprintf("%d lost replicas cannot be rebuilt, including one of volume %s", len(moves), m.Volume)
	}
	switch r := c.view.Members.Members[m.From]; {
	case m.Reason == noSpace:
		node, missing := c.leastMissingSpace(c.view.Storage.Volumes[m.UUID])
		x.Action = fmt.Sprintf("free up or add %s on %s for volume %s, or join another node; the rebuild then starts automatically",
			status.Bytes(missing), node, m.Volume)
		x.Command = "clusteradm node capacity"
	case m.Reason == noUsable:
		x.Action = "start, undrain or repair a node without a replica of the volume; the rebuild then starts automatically"
		x.Command = "clusteradm node list"
	case r.Status == members.Fenced:
		x.Action = "bring " + m.From + " back online or join another node; only if " + m.From + " will never return, replace it"
		x.Command = advice.Run("node replace %s", m.From)
	default:
		x.Action, x.Command = "bring "+m.From+" back online, or join another node", "clusteradm token create"
	}
	return x
}

// leastMissingSpace returns the usable node that is closest to having room for a replica of v, and the
// number of bytes that it is missing.
func (c *Cluster) leastMissingSpace(v *storage.Volume) (node string, missing int64) {
	for i := range c.nodes {
		if s := &c.nodes[i]; c.usable(s, v) && (node == "" || c.missingSpace(s, v) < missing) {
			node, missing = s.Node, c.missingSpace(s, v)
		}
	}
	return node, missing
}
