package allowance

import (
	"cmp"
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// A node evicts snapshots when a write finds its disk full. It cannot free the data of a hidden volume in that
// way, so the leader erases such a volume shortly before, if its tenant exceeds its allowance.

// evictionPause is how long it takes until the reports of the nodes show the effect of an eviction.
const evictionPause = 5 * time.Second

// evict erases at most one hidden volume.
func evict(ctx context.Context, deps *feature.Deps) {
	if len(deps.Storage().OverAllowance) == 0 {
		return
	}
	p := deps.View(ctx)
	for _, o := range evictions(deps, &p) {
		_, err := deps.Erase(ctx, o)
		if err == nil {
			_ = deps.Clock.Sleep(ctx, evictionPause) // an error only ends the round
			return
		}
		if ctx.Err() == nil && !erasure.IsWithheld(err) {
			deps.Log.Warn("cannot evict a hidden volume", zap.Error(err))
		}
	}
}

// evictions returns the order for the next hidden volume of each tenant that exceeds its allowance.
func evictions(deps *feature.Deps, p *status.View) (out []erasure.Order) {
	if p.Stale {
		return nil
	}
	unused := func(v *storage.Volume) (free bool) {
		deps.Cluster().Read(func(view machines.View) { free = len(view.Storage.Uses(v.Config.UUID)) == 0 })
		return free
	}
	for _, a := range exceeding(deps, p) {
		if v, node := nextEviction(p, a.retained, unused); v != nil {
			out = append(out, erasure.HiddenEviction(v, "the disk of "+node+" is full, and tenant "+a.tenant+" exceeds its allowance"))
		}
	}
	return out
}

// nextEviction returns the oldest hidden volume in r that can be erased to free space on a full disk, and the
// node of that disk. It returns nil while a deletion is unfinished, because that may end the excess.
func nextEviction(p *status.View, r status.Retained, unused func(*storage.Volume) bool) (*storage.Volume, string) {
	volumes := slices.SortedFunc(slices.Values(r.Volumes), func(a, b status.RetainedVolume) int { return cmp.Compare(a.Created, b.Created) })
	if slices.ContainsFunc(volumes, func(v status.RetainedVolume) bool { return v.State == storage.Removing }) {
		return nil, ""
	}
	for _, v := range volumes {
		if !v.IsHidden() || v.MaybeUndeleted || v.Store != "" || v.HeldSnapshot() != nil {
			continue
		}
		for _, node := range v.Config.Members() {
			if report := p.Leases[node].Report(v.Config.UUID); report != nil && report.Allocated > 0 && isFull(p, node) && unused(v.Volume) {
				return v.Volume, node
			}
		}
	}
	return nil, ""
}

// isFull reports whether the snapshots on a node are in danger even after it has erased its deleted volumes.
func isFull(p *status.View, node string) bool {
	room := p.Leases[node].Room
	free := room.Volumes.Free
	for id, bytes := range room.Deleted {
		if v := p.Storage.Deleted[id]; v == nil || !v.Kept.Until.IsZero() {
			free += bytes
		}
	}
	return p.Leases[node].Left > 0 && room.Volumes.Size > 0 && file.Spare(free, room.Volumes.Size) < 0
}
