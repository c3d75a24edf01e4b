package storage

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// The storage worker of an evicted node can keep running, for example if only its control process
// hangs, or if an operator keeps the node out. Its target stops serving, but its primaries keep
// renewing their leases with the other replicas, which then never take over (SAFETY §2.15).

// evictedNodes tracks how long members have been inactive.
type evictedNodes struct {
	since     map[incarnationOf]env.Boot
	excluding bool // some replica may be excluding a node
}

type incarnationOf struct {
	node        string
	incarnation uint64
}

// longerThan returns the nodes that every call during the given time has found inactive.
func (e *evictedNodes) longerThan(limit time.Duration, s *members.State, now env.Boot) map[string]bool {
	since, nodes := map[incarnationOf]env.Boot{}, map[string]bool{}
	for name, r := range s.Members {
		if r.Active() {
			continue
		}
		key := incarnationOf{name, r.Incarnation}
		began, known := e.since[key]
		if !known {
			began = now
		}
		since[key] = began
		if now.Sub(began) >= limit {
			nodes[name] = true
		}
	}
	e.since = since
	return nodes
}

// evictedAt returns when a node was first found inactive, or 0 if it was active at the last check.
func (e *evictedNodes) evictedAt(s *members.State, node string) env.Boot {
	if r := s.Members[node]; r != nil {
		return e.since[incarnationOf{node, r.Incarnation}]
	}
	return 0
}

// excludeEvictedPrimaries disconnects each in-sync replica from a primary whose node has been
// evicted for so long that its target no longer serves. The replicas then fail over as they do
// after a network partition. A node without a lease excludes no node, because its membership state
// may be outdated.
func (w *worker) excludeEvictedPrimaries(want *desired, hasLease bool) {
	times := w.cfg.Times()
	stopped := w.evicted.longerThan(times.TTL+times.TOrphan, &want.members, w.clock.Now())
	if len(stopped) == 0 && !w.evicted.excluding {
		return
	}
	w.evicted.excluding = false
	for id, v := range w.vols {
		rec := want.storage.Volumes[id]
		if v.member == nil || rec == nil {
			continue
		}
		node := rec.Config.Primary
		if !hasLease || !stopped[node] || node == want.node || !rec.Config.InSync(want.node) {
			node = ""
		}
		if v.member.rep.Exclude(node) {
			w.log.Warn("disconnected from the primary because its node is evicted", zap.String("name", rec.Name),
				zap.String("node", node))
		}
		w.evicted.excluding = w.evicted.excluding || node != ""
	}
}

// prefersInactiveNode reports whether the preferred primary of a volume is not an active member.
// The replica on such a node can be in sync, but the leader refuses its promotion, so a handover
// would only interrupt I/O. A pinned volume treats its node in the same way until its whole group is
// in sync and readable there.
func prefersInactiveNode(want *desired, rec *fsmstorage.Volume) bool {
	r := want.members.Members[rec.Config.Preferred]
	return r != nil && !r.Active() || want.storage.PinWaits(rec) || pinWaitsForSource(want, rec)
}

// pinWaitsForSource reports whether the return of a pinned volume would move a clone of its group from a filled
// replica to one whose source no active node has. The clone would fail back at its first read, again and again.
func pinWaitsForSource(want *desired, rec *fsmstorage.Volume) bool {
	c := &rec.Config
	if !rec.Stay || c.Preferred == c.Primary {
		return false
	}
	isActive := func(node string) bool {
		return want.members.Members[node] != nil && want.members.Members[node].Active()
	}
	isUnreadable := func(id string) bool {
		v := want.storage.Volumes[id]
		if v.Origin == nil || !v.IsFilling(c.Preferred) || v.IsFilling(v.Config.Primary) {
			return false
		}
		source := want.storage.SnapshotOf(v.Origin)
		return source == nil || !slices.ContainsFunc(source.Nodes, isActive)
	}
	return isUnreadable(c.UUID) || slices.ContainsFunc(want.storage.Groups(), func(g fsmstorage.Group) bool {
		return slices.Contains(g.Volumes, c.UUID) && slices.ContainsFunc(g.Volumes, isUnreadable)
	})
}
