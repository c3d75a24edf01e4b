package storage

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// erasureOrder identifies an order to erase a local replica. It has either the epoch in which the replica was
// removed from its volume, or the index of the volume's tombstone.
type erasureOrder struct {
	uuid         string
	epoch, index uint64
}

// erasureProgress is what the worker remembers about the orders in the cluster state.
type erasureProgress struct {
	// done holds the orders that were carried out and that the state still has. Only the loop uses it.
	done map[erasureOrder]bool
	// confirming is set while a confirmation for tombstones is on its way to the leader.
	confirming atomic.Bool
}

// eraseOrdered carries out the orders in the cluster state, and confirms them. It does neither while the data
// disk is not mounted, because the replicas are on that disk (SAFETY §11.13).
func (w *worker) eraseOrdered(ctx context.Context, want *desired) {
	done := map[erasureOrder]bool{}
	mounted := sync.OnceValue(func() bool { return w.aside.claimDirectory() == nil })
	carryOut := func(o erasureOrder, name string, erase func() error) bool {
		if !w.erasures.done[o] {
			if !mounted() {
				return false
			}
			if err := erase(); err != nil {
				w.log.Error("cannot erase this node's replica", zap.String("volume", name), zap.Error(err))
				return false
			}
		}
		done[o] = true
		return true
	}
	for _, records := range []map[string]*fsmstorage.Volume{want.storage.Volumes, want.storage.Deleted} {
		for id, rec := range records {
			o := erasureOrder{uuid: id, epoch: rec.Dropped[want.node]}
			if o.epoch == 0 || w.vols[id] != nil && !rec.Reaches() {
				continue
			}
			if carryOut(o, rec.Name, func() error { return w.eraser.eraseRemovedReplica(want.node, rec, o.epoch) }) && !w.erasures.done[o] {
				w.wg.Go(func() { w.confirmRemoval(ctx, o) })
			}
		}
	}
	erased := map[string]uint64{}
	for id, g := range want.storage.Gone {
		if !slices.Contains(g.Members, want.node) || w.vols[id] != nil {
			continue
		}
		// Only the tombstone shows that a set-aside replica with this ID was adopted.
		erase := func() error { return w.eraser.eraseReplica(want.node, id, g.Name, g.Epoch) }
		if carryOut(erasureOrder{uuid: id, index: g.Index}, g.Name, erase) &&
			len(erased) < fsmstorage.MaxTombstoneReleases && !w.aside.has(id) {
			erased[id] = g.Index
		}
	}
	w.erasures.done = done
	w.confirmTombstones(ctx, want, erased)
}

// confirmRemoval reports the erasure of a replica that was removed from its volume. Until then, the node is not
// given a new replica of that volume.
func (w *worker) confirmRemoval(ctx context.Context, o erasureOrder) {
	for ctx.Err() == nil {
		if _, err := w.link.Request(ctx, ipc.VolumeErased, ipc.VolumeRequest{UUID: o.uuid, Epoch: o.epoch}); err == nil {
			return
		}
		_ = w.clock.Sleep(ctx, retryStore) // the loop checks the context
	}
}

// confirmTombstones reports the erasure of removed volumes in the background. The pause after each batch lets the
// state show its effect, and lets the next batch fill. A later round sends the rest, or repeats a failed batch.
func (w *worker) confirmTombstones(ctx context.Context, want *desired, erased map[string]uint64) {
	if len(erased) == 0 || w.reps.format.Load() < clusterformat.TombstoneEnd || w.erasures.confirming.Swap(true) {
		return
	}
	w.wg.Go(func() {
		defer w.erasures.confirming.Store(false)
		if err := w.requestWithin(ctx, ipc.VolumeTombstones, fsmstorage.TombstoneRelease{Node: want.node, Volumes: erased}); err != nil {
			w.log.Debug("cannot confirm the erasure of removed volumes yet", zap.Error(err))
		}
		_ = w.clock.Sleep(ctx, retryStore) // the worker's loop checks the context
	})
}
