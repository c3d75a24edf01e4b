package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// The kernel's lock manager (DLM) uses only the first address of a node. If that link dies, the node
// keeps its lease through the second network, and the lockspaces would hang indefinitely. So the leader
// evicts one end of each such link (SAFETY §5.24).

// DLMLinkTimeout is how long the link between two members of a kernel lockspace may be dead.
const DLMLinkTimeout = 10 * time.Second

// ShareKernelLocks reports whether both nodes are members of one lockspace of the kernel's lock manager.
func ShareKernelLocks(s *lockspace.State, a, b string) bool {
	for name, sp := range s.Spaces {
		_, own := lockspace.OwnName(name)
		_, hasA := sp.Nodes[a]
		if _, hasB := sp.Nodes[b]; hasA && hasB && !own {
			return true
		}
	}
	return false
}

// DLMVictim is a node that must be evicted so that the kernel lock managers of other nodes can continue.
type DLMVictim struct {
	Node string
	// Peers lists the nodes that share a lockspace with Node and cannot reach it.
	Peers []string
	// Overdue is set if one of those links has been dead for DLMLinkTimeout.
	Overdue bool
}

// DLMVictims returns the nodes without which all members of each kernel lockspace reach each other, and
// whether the cluster has a quorum without them. A link counts only if both ends report it as dead. It
// counts from half the timeout, so that links which failed together are judged together.
//
// The arbiter matters only with two voters, and is nil if the cluster has none.
func DLMVictims(p *LinkInput, arbiter *api.Arbiter) (victims []DLMVictim, quorate bool) {
	dead := brokenPairsOf(&p.NodeInput, false, func(a, b lease.FailedLink) bool { return min(a.Dead, b.Dead) >= DLMLinkTimeout/2 })
	blocked := func(node string) []string {
		return slices.DeleteFunc(slices.Clone(dead[node]), func(n string) bool { return !ShareKernelLocks(p.Locks, node, n) })
	}
	for {
		candidates := slices.DeleteFunc(slices.Sorted(maps.Keys(dead)), func(n string) bool { return len(blocked(n)) == 0 })
		if len(candidates) == 0 {
			return victims, p.quorateWithout(victims, arbiter)
		}
		v := DLMVictim{Node: slices.MinFunc(dead.suspects(&p.LeaseInput, false, candidates), p.compareLosses)}
		v.Peers = blocked(v.Node)
		v.Overdue = slices.ContainsFunc(v.Peers, func(n string) bool {
			return min(p.failedLink(v.Node, n, false).Dead, p.failedLink(n, v.Node, false).Dead) >= DLMLinkTimeout
		})
		victims = append(victims, v)
		dead.remove(v.Node)
	}
}

// compareLosses orders nodes by the cost of their loss: first by the number of volumes whose only in-sync
// replica they have, and then a node without a vote comes first, and the leader last. Among equals, the node
// that joined last comes first.
func (p *LinkInput) compareLosses(a, b string) int {
	cost := func(n string) int {
		switch {
		case n == p.Leader:
			return 2
		case slices.Contains(p.Voters, n):
			return 1
		}
		return 0
	}
	return cmp.Or(p.soleReplicas(a)-p.soleReplicas(b), cost(a)-cost(b), p.Members.Members[b].Index-p.Members.Members[a].Index)
}

// soleReplicas returns the number of volumes whose only in-sync replica is on node.
func (p *ReplicaInput) soleReplicas(node string) (n int) {
	if p.Storage == nil {
		return 0
	}
	for _, v := range p.Storage.Volumes {
		if len(v.Config.ISR) == 1 && v.Config.ISR[0] == node {
			n++
		}
	}
	return n
}

// quorateWithout reports whether the other running voters are a majority, or can win a tiebreak.
func (p *LinkInput) quorateWithout(victims []DLMVictim, arbiter *api.Arbiter) bool {
	votes := 0
	for _, n := range p.Voters {
		if p.hasLease(n) && !slices.ContainsFunc(victims, func(v DLMVictim) bool { return v.Node == n }) {
			votes++
		}
	}
	return 2*votes > len(p.Voters) || arbiter.IsReady() && len(p.Voters) == 2 && votes == 1
}

// UnreachableMember returns a member of the kernel lockspace space to which the DLM link of node is dead,
// or "". If node joined the lockspace, the lockspace would hang.
func UnreachableMember(p *LinkInput, node, space string) string {
	_, own := lockspace.OwnName(space)
	sp := p.Locks.Spaces[space]
	if own || sp == nil {
		return ""
	}
	for _, n := range sp.Members() {
		if n != node && p.hasLease(n) && max(p.failedLink(node, n, false).Dead, p.failedLink(n, node, false).Dead) > 0 {
			return n
		}
	}
	return ""
}

func dlmLinkProblems(p *View) (out problems) {
	victims, quorate := DLMVictims(p.LinkInput(), p.Arbiter)
	for _, v := range victims {
		x := api.Problem{Severity: api.HealthFaulted,
			What: fmt.Sprintf("shared filesystems hang, because the kernel lock manager (DLM) of %s cannot reach %s",
				v.Node, strings.Join(v.Peers, ", ")),
			Cause: fmt.Sprintf("the DLM uses only the first cluster network, and the link to %s is dead",
				p.Members.Members[v.Node].Addresses.Host(false)),
			Action: fmt.Sprintf("repair the link; %s is fenced when the link has been dead for %v", v.Node, DLMLinkTimeout)}
		if !quorate {
			x.Action = "repair the link; no node is fenced, because the cluster would lose its quorum"
		}
		out.add(api.ProblemNodeDLMUnreachable, v.Node, x)
	}
	return out
}
