package leader

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// arbiterTurn is how long the leader of two voters, which cannot reach the arbiter, keeps its role while
// a DLM link is dead. The other voter may reach the arbiter, and can then evict this one.
const arbiterTurn = time.Minute

// linkWatch delays evictions while links are recovering. The ports of a switch return one by one, and so do
// the reports about them, so the last dead link would look like the fault of one node.
type linkWatch struct {
	victims string   // the victims of the previous round, with their peers
	until   env.Boot // no node is evicted before this time
}

// settled records the result of status.DLMVictims. It reports whether the same links have been dead for half
// of the timeout, and whether the evictions have been possible for the whole timeout. A plain failure is not
// delayed, because its victim is listed from half of the timeout.
func (w *linkWatch) settled(victims []status.DLMVictim, quorate bool, now env.Boot) bool {
	var links strings.Builder
	for _, v := range victims {
		fmt.Fprintln(&links, v.Node, v.Peers)
	}
	if links.String() != w.victims {
		w.victims, w.until = links.String(), max(w.until, now.Add(status.DLMLinkTimeout/2))
	}
	if len(victims) > 0 && !quorate {
		w.until = now.Add(status.DLMLinkTimeout)
	}
	return now >= w.until
}

// linkInput returns what decisions about links need, or nil if no node reports a failed link.
func (ld *Leader) linkInput() (p *status.LinkInput) {
	leases := ld.Table.Leases()
	for _, l := range leases {
		if len(l.FailedLinks) > 0 {
			self, voters := ld.Self().Node, ld.Raft.Configuration().Voters()
			ld.Cluster().Read(func(v machines.View) { p = status.NewLinkInput(NodeInputIn(v, leases), v.Locks.State(), self, voters) })
			return p
		}
	}
	return nil
}

// UnreachableMember returns a member of a kernel lockspace to which the DLM link of node is dead, or "".
func (ld *Leader) UnreachableMember(node, space string) string {
	p := ld.linkInput()
	if p == nil {
		return ""
	}
	return status.UnreachableMember(p, node, space)
}

// evictUnlinked evicts the nodes whose dead DLM link blocks other nodes, unless the cluster would lose
// its quorum (SAFETY §5.24). A new leader first waits for the reports of all nodes.
func (ld *Leader) evictUnlinked(ctx context.Context, term uint64, watch *linkWatch) {
	p := ld.linkInput()
	if p == nil || ld.Table.TimeAsLeader() < ld.Config.Times().TTL || mutation.Off(mutation.DeadDLMLinkFences) {
		watch.victims = ""
		return
	}
	pair := len(p.Voters) == 2
	var arbiter *api.Arbiter
	if pair {
		arbiter = ld.Votes.Status(true)
	}
	victims, quorate := status.DLMVictims(p, arbiter)
	settled := watch.settled(victims, quorate, ld.Clock.Now())
	includes := func(node string) bool {
		return slices.ContainsFunc(victims, func(v status.DLMVictim) bool { return v.Node == node })
	}
	switch {
	case !slices.ContainsFunc(victims, func(v status.DLMVictim) bool { return v.Overdue }):
	case !quorate && pair && ld.Table.TimeAsLeader() > arbiterTurn:
		ld.TransferLeadership("", "a DLM link is dead, and the leader cannot reach the arbiter")
	case !settled:
	case includes(p.Leader):
		others := slices.DeleteFunc(ld.Successors(), func(n string) bool { return includes(n) || p.Leases[n].Left <= 0 })
		if len(others) > 0 {
			ld.TransferLeadership(others[0], "the DLM link of the leader is dead")
		}
	default:
		ld.evictDLMVictims(ctx, term, &p.NodeInput, victims)
	}
}

func (ld *Leader) evictDLMVictims(ctx context.Context, term uint64, p *status.NodeInput, victims []status.DLMVictim) {
	if err := ld.Raft.VerifyTerm(ctx, term); err != nil {
		ld.Log.Debug("cannot confirm leadership before evicting nodes with a dead DLM link", zap.Error(err))
		return
	}
	for _, v := range victims {
		if !v.Overdue {
			continue
		}
		rec := p.Members.Members[v.Node]
		why := fmt.Sprintf("the link of its kernel lock manager (DLM) at %s to %s has been dead for %v, "+
			"which blocks shared filesystems", rec.Addresses.Host(false), strings.Join(v.Peers, ", "), status.DLMLinkTimeout)
		if _, err := ld.Evict(ctx, localnode.MemberOf(rec), why); err != nil && ctx.Err() == nil {
			ld.Log.Warn("cannot evict a node", zap.String("victim", v.Node), zap.Error(err))
		}
	}
}
