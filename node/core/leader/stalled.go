package leader

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A node whose system disk has failed still renews its lease, but serves from a cluster state that never changes
// again. It admits revoked hosts, and it acknowledges no fence, snapshot or handover. The leader therefore evicts
// it (SAFETY §2.21).

// stall describes a node that is behind the Raft log, and whose applied index has not changed.
type stall struct {
	bootID      string
	applied     uint64
	first, last env.Boot // the arrival of the first and the latest renewal with that index
	evicted     bool     // this leader has evicted the node for this stall
}

// stallWatch tracks the stalls of all nodes. The zero value is ready to use.
type stallWatch struct {
	mu    sync.Mutex
	nodes map[string]*stall
}

// observe records the index that a node has applied when the leader has applied the index committed. Only a
// member can begin a stall, because other nodes may get no Raft messages.
func (w *stallWatch) observe(r *lease.Renewal, isMember bool, committed uint64, now env.Boot) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch s := w.nodes[r.Node]; {
	case r.Applied >= committed, !isMember && (s == nil || !s.evicted):
		delete(w.nodes, r.Node)
	case s != nil && s.bootID == r.BootID && (s.applied == r.Applied || s.evicted && r.Applied < s.applied):
		s.last = now // a restarted control process begins at an earlier index
	default:
		if w.nodes == nil {
			w.nodes = map[string]*stall{}
		}
		w.nodes[r.Node] = &stall{bootID: r.BootID, applied: r.Applied, first: now, last: now}
	}
}

// overdue returns the nodes that have been stalled for too long and were not evicted for it yet.
func (w *stallWatch) overdue() (nodes []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for node, s := range w.nodes {
		if !s.evicted && s.last.Sub(s.first) >= status.StallTimeout {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// markEvicted records that a node is being evicted. It returns false if the node's stall has ended.
func (w *stallWatch) markEvicted(node string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.nodes[node]
	if s == nil || s.last.Sub(s.first) < status.StallTimeout {
		return false
	}
	s.evicted = true
	return true
}

// evicted returns the boot ID of each node that was evicted for a stall that has not ended.
func (w *stallWatch) evicted() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	bootIDs := map[string]string{}
	for node, s := range w.nodes {
		if s.evicted {
			bootIDs[node] = s.bootID
		}
	}
	return bootIDs
}

func (w *stallWatch) forget(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.nodes, node)
}

func (w *stallWatch) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.nodes)
}

// NoteProgress records the applied index in a lease request, whether or not the lease is granted.
func (ld *Leader) NoteProgress(r lease.Renewal) {
	rec, known := ld.Record(r.Node)
	ld.health.stalls.observe(&r, known && rec.Active(), ld.Cluster().Index(), ld.Clock.Now())
}

// StillStalled reports whether this leader has evicted that boot of the node for a stall, and the node has applied
// nothing since. Such a node must not be admitted, because it would only be evicted again.
func (ld *Leader) StillStalled(node, bootID string) bool {
	stalled, found := ld.health.stalls.evicted()[node]
	return found && stalled == bootID
}

// evictStalled evicts the members that have applied nothing for status.StallTimeout.
func (ld *Leader) evictStalled(ctx context.Context, term uint64) {
	for _, node := range ld.health.stalls.overdue() {
		rec, known := ld.Record(node)
		if !known || !rec.Active() || ld.isNeeded(node) || !ld.health.stalls.markEvicted(node) {
			continue
		}
		err := ld.Raft.VerifyTerm(ctx, term)
		if err == nil {
			_, err = ld.Evict(ctx, localnode.MemberOf(&rec),
				fmt.Sprintf("it has applied no entry of the Raft log for %.0f s", status.StallTimeout.Seconds()))
		}
		if err != nil {
			ld.health.stalls.forget(node) // the next attempt follows another timeout
			ld.Log.Warn("cannot evict a node", zap.String("victim", node), zap.Error(err))
		}
	}
}

// isNeeded reports whether the eviction of a stalled node would stop I/O or could not complete. The cause of a stall
// may be only a full system disk, so such a node stays, and status reports it.
func (ld *Leader) isNeeded(node string) (needed bool) {
	voters := ld.Raft.Configuration().Voters()
	ld.Cluster().Read(func(v machines.View) {
		nodes := v.Members.State().Members
		others := func(names []string) int {
			return len(slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == node || nodes[n] == nil || !nodes[n].Active() }))
		}
		needed = 2*others(voters) <= len(voters) || fenceNeedsOperator(v, node)
		for _, vol := range v.Storage.Shared().Volumes {
			needed = needed || volumeNeeds(vol, node, others(vol.Config.ISR), v.Services.ServiceOfVolume(vol.Name, vol.Config.UUID) != "")
		}
	})
	return needed
}

// volumeNeeds reports whether the users of a volume would stop without the node. inSync counts the in-sync replicas
// on the other members. If the node loses an attached disk, only a service or GFS2 continues elsewhere.
func volumeNeeds(v *storage.Volume, node string, inSync int, ofService bool) bool {
	return v.State == storage.Ready && slices.Contains(v.Config.ISR, node) && inSync < max(1, v.Config.MinInSync) ||
		v.Disk.Host(node) != nil && !v.Disk.GFS2 && !ofService
}

// fenceNeedsOperator reports whether the locks or the services of a node would wait for a manual confirmation.
func fenceNeedsOperator(v machines.View, node string) bool {
	if len(v.Fencing.Ways(node).Ways) > 0 {
		return false
	}
	for _, s := range v.Services.State().Services {
		if s.Owner != nil && s.Owner.Node == node && s.InUse().ForeignDisk() != "" {
			return true
		}
	}
	return !TargetsCanFence(v, node)
}
