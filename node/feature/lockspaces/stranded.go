package lockspaces

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A host that loses only its storage network keeps its lease. It cannot write its journal, so it
// cannot release its GFS2 locks, and the filesystem hangs on all hosts. The leader evicts such a
// stranded host (SAFETY §5.25).

// strandedTimeout is how long a host may be stranded. The volume may move to the host in that time.
const strandedTimeout = time.Minute

// maxCheckGap is the longest time between two checks that still counts toward strandedTimeout. After a
// longer stall, the leader does not know whether the host had a path in between.
const maxCheckGap = 10 * time.Second

// strandedInput is the input of the decision to evict a stranded host.
type strandedInput struct {
	status.NodeInput
	Locks    *lockspace.State
	Fences   []fencing.Open
	Voters   []string
	Stopping map[string]bool // the nodes that have just announced a shutdown
}

func newStrandedInput(nodes *status.NodeInput, locks *lockspace.State, fences []fencing.Open, voters []string,
	stopping map[string]bool) *strandedInput {
	return &strandedInput{*nodes, locks, fences, voters, stopping}
}

// strandedHosts returns the stranded hosts, each with one of the volumes that it cannot reach.
func strandedHosts(p *strandedInput) map[string]*storage.Volume {
	hosts := map[string][]lockspace.Claim{} // by WWID
	for _, c := range p.Locks.Claims {
		// A claim begins before its mount and ends after it. Only a mount holds locks.
		if c.Kind == lockspace.SharedMount && running(&p.NodeInput, c.Node) && slices.Contains(p.Leases[c.Node].Mounts, c.Table) {
			for _, id := range c.Disk.WWIDs {
				hosts[id] = append(hosts[id], c)
			}
		}
	}
	out := map[string]*storage.Volume{}
	for _, v := range p.Storage.Volumes {
		if node := strandedHost(&p.NodeInput, v, hosts["naa."+v.Identity.NAA]); node != "" && (out[node] == nil || v.Name < out[node].Name) {
			out[node] = v
		}
	}
	return out
}

// strandedHost returns the only host that has mounted a filesystem on v and has no session with its
// primary, or "". The primary must be serving, and another host of that filesystem must reach it over
// the network, because the fault could otherwise be the primary's.
func strandedHost(p *status.NodeInput, v *storage.Volume, mounts []lockspace.Claim) (node string) {
	primary := v.Config.Primary
	if len(mounts) < 2 || !running(p, primary) || !status.ReplicaWorks(p.Leases[primary].Report(v.Config.UUID), "serving") {
		return ""
	}
	var reached, missed []string // lock tables
	for _, c := range mounts {
		h := v.Disk.Host(c.Node)
		switch {
		case h == nil || !h.Member || h.Process != "": // the initiator name of the mount is unknown
		case slices.ContainsFunc(p.Leases[primary].Sessions, func(s api.Session) bool {
			return s.Target == v.Disk.Target && strings.EqualFold(s.Initiator, h.Initiator)
		}):
			if c.Node != primary {
				reached = append(reached, c.Table)
			}
		case node != "" && node != c.Node:
			return ""
		default:
			node, missed = c.Node, append(missed, c.Table)
		}
	}
	if !slices.ContainsFunc(missed, func(table string) bool { return slices.Contains(reached, table) }) {
		return ""
	}
	return node
}

// dispensable reports whether the cluster keeps its quorum and its volumes writable without a node. A
// node with an exclusive disk is needed too, because that disk may still work.
func dispensable(p *strandedInput, node string) bool {
	others := func(nodes []string) int {
		return len(slices.DeleteFunc(slices.Clone(nodes), func(n string) bool {
			return n == node || !running(&p.NodeInput, n) || p.Stopping[n] || p.Members.Members[n].Status == members.Leaving
		}))
	}
	for _, v := range p.Storage.Volumes {
		if v.Disk.Exclusive() && v.Disk.Host(node) != nil {
			return false
		}
		if slices.Contains(v.Config.ISR, node) && others(v.Config.ISR) < max(1, v.Config.MinInSync) {
			return false
		}
	}
	return len(p.Fences) == 0 && 2*others(p.Voters) > len(p.Voters)
}

// usesOtherVolume reports whether a node has a session with the primary of a volume from which it has
// mounted no shared filesystem. A fence would take that working disk away.
func usesOtherVolume(p *strandedInput, node string) bool {
	rec := p.Members.Members[node]
	names := append([]string{rec.InitiatorName}, rec.OtherInitiators...)
	for id, luns := range p.Storage.AllLUNs() {
		v := p.Storage.Volumes[id]
		if v == nil || slices.ContainsFunc(p.Locks.Claims, func(c lockspace.Claim) bool {
			return c.Node == node && c.Kind == lockspace.SharedMount && slices.Contains(c.Disk.WWIDs, "naa."+v.Identity.NAA)
		}) {
			continue
		}
		for _, s := range p.Leases[v.Config.Primary].Sessions {
			if slices.ContainsFunc(luns, func(l storage.LUN) bool { return l.Target == s.Target }) &&
				slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, s.Initiator) }) {
				return true
			}
		}
	}
	return false
}

// targetsCanFence reports whether a node has no services, and target-level fencing is sufficient for it.
func targetsCanFence(v machines.View, node string) bool {
	services, _ := v.Services.NodeUse(node, fsm.NodeLeaves)
	return services == "" && leader.TargetsCanFence(v, node)
}

// evictStranded is the leader task. It evicts at most one node in a round.
func (lo *lockspaces) evictStranded(ctx context.Context) {
	term, now := lo.Raft.Term(), lo.Clock.Now()
	leases, stopping, voters := lo.Table.Leases(), lo.Lead.Stopping(), lo.Raft.Configuration().Voters()
	var p *strandedInput // set if a host is stranded
	var stranded map[string]*storage.Volume
	lo.Cluster().Read(func(v machines.View) {
		if locks := v.Locks.State(); len(locks.Claims) > 1 {
			p = newStrandedInput(leader.NodeInputIn(v, leases), locks, v.Fencing.OpenFences(), voters, stopping)
			stranded = strandedHosts(p)
			maps.DeleteFunc(stranded, func(n string, _ *storage.Volume) bool {
				return !dispensable(p, n) || usesOtherVolume(p, n) || !targetsCanFence(v, n)
			})
		}
	})
	if now.Sub(lo.checked) > maxCheckGap {
		lo.stranded.Retain(nil)
	}
	lo.checked = now
	var keys []string
	for node, v := range stranded {
		key := fmt.Sprintln(node, v.Config.Primary, term) // the time starts again with a new primary or leader
		lo.stranded.Fail(key, node, now)
		keys = append(keys, key)
	}
	lo.stranded.Retain(keys)
	overdue := lo.stranded.List(now, strandedTimeout)
	if len(overdue) == 0 || lo.Raft.VerifyTerm(ctx, term) != nil {
		return
	}
	node := overdue[0].Why
	why := fmt.Sprintf("the node has had no path to volume %s for %v, which blocks the other hosts of its filesystem",
		stranded[node].Name, strandedTimeout)
	if node == lo.Self().Node {
		lo.stranded.Clear(overdue[0].Name) // a transfer delays all changes, so a failed one is not repeated at once
		lo.Lead.TransferLeadership(successor(&p.NodeInput, lo.Lead.Successors(), drain.Nodes(lo.Host)), why)
	} else if _, err := lo.Lead.Evict(ctx, localnode.MemberOf(p.Members.Members[node]), why); err != nil && ctx.Err() == nil {
		lo.Log.Warn("cannot evict a node", zap.String("victim", node), zap.Error(err))
	}
}

// successor returns the first of the candidates that is running and not drained, or "". A successor that
// returns leadership within strandedTimeout would never evict the stranded leader.
func successor(p *status.NodeInput, candidates []string, drained map[string]time.Time) string {
	for _, n := range candidates {
		if running(p, n) && drained[n].IsZero() {
			return n
		}
	}
	return ""
}
