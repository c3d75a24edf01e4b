package storage

import (
	"context"
	"errors"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// maxSnapshotCopies is the number of snapshots that a node copies or repairs at the same time.
const maxSnapshotCopies = 2

// snapshotCopy is a snapshot that the local replica should get from another one.
type snapshotCopy struct {
	snapshot *fsmstorage.Snapshot
	base     uint64 // see Volume.MissingSnapshot; 0 if only damaged blocks are copied
}

// nextCopy returns the snapshot to repair or copy next, unless it is in skip.
func nextCopy(s volumeState, pins fsmstorage.Pins, local []snap.Snapshot, skip map[uint64]bool) (snapshotCopy, bool) {
	node := s.want.node
	if !s.rec.Config.InSync(node) {
		return snapshotCopy{}, false // the current data comes first
	}
	unavailable := func(x *fsmstorage.Snapshot) bool {
		return skip[x.ID] || !slices.ContainsFunc(x.Nodes, func(n string) bool { return n != node && s.rec.Config.InSync(n) })
	}
	for _, l := range local {
		if x := s.rec.Snapshot(l.ID); l.Damaged && x != nil && x.On(node) && pins.Keeps(s.rec, x) && !unavailable(x) {
			return snapshotCopy{snapshot: x}, true
		}
	}
	missing, base := s.rec.MissingSnapshot(node, pins, unavailable)
	if base == nil || hasSnapshot(local, missing.ID) {
		return snapshotCopy{}, false
	}
	return snapshotCopy{missing, base.ID}, true
}

// runCopyJob starts and stops the copying of missing snapshots and of damaged blocks.
func (k *snapshotKeeper) runCopyJob(ctx context.Context, s volumeState, pins fsmstorage.Pins, local snap.Status) {
	if c, ok := nextCopy(s, pins, local.Snapshots, nil); ok {
		k.copying.ensure(ctx, c.snapshot.ID, k.wake, k.copyOne)
	} else {
		k.copying.stop()
	}
}

// copyOne copies one snapshot. It passes over those that are damaged on every replica, so that they
// do not hold up the others.
func (k *snapshotKeeper) copyOne(ctx context.Context) (err error) {
	select {
	case k.service.copying <- struct{}{}:
		defer func() { <-k.service.copying }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for failed := map[uint64]bool{}; ; {
		s := k.service.reps.stateOf(k.m.uuid)
		local, open := k.m.snapshots.Status()
		if s.rec == nil || !open {
			return err
		}
		c, ok := nextCopy(s, k.service.pinsIn(s.want), local.Snapshots, failed)
		if !ok {
			return err
		}
		if err = k.copySnapshot(ctx, c); err == nil {
			k.service.log.Info("copied a snapshot from another replica", zap.String("volume", s.rec.Name),
				zap.String("snapshot", c.snapshot.Name), zap.Bool("repair", c.base == 0))
		}
		failed[c.snapshot.ID] = true
		if !errors.Is(err, block.ErrMedium) {
			return err
		}
	}
}

func (k *snapshotKeeper) copySnapshot(ctx context.Context, c snapshotCopy) error {
	id, layer := c.snapshot.ID, k.m.snapshots
	k.copying.begin(id, 0)
	t, err := k.transferFor(ctx, c)
	if err != nil {
		return err
	}
	t.budget = k.service.budget
	total, data, err := t.measure(ctx)
	if err == nil {
		err = k.service.space.Admit(data)
	}
	if err != nil {
		return err
	}
	k.copying.begin(id, total)
	fill := func(raw block.Device) error {
		return t.copyTo(ctx, plaintextView(k.m.rep.Device(), raw), k.copying.advance)
	}
	k.changing.Lock()
	defer k.changing.Unlock()
	if c.base == 0 {
		return layer.Repair(id, fill)
	}
	k.imported.Store(id, true)
	if err = layer.Import(ctx, id, c.snapshot.Size, c.base, fill); err != nil {
		k.imported.Delete(id)
	}
	return err
}

func (k *snapshotKeeper) transferFor(ctx context.Context, c snapshotCopy) (snapshotTransfer, error) {
	from, err := k.service.openSnapshot(k.m.uuid, c.snapshot.ID)
	if err != nil || c.base != 0 {
		return changesSince(from, c.base), err
	}
	r, err := k.m.snapshots.Reader(c.snapshot.ID)
	if err != nil {
		return snapshotTransfer{}, err
	}
	damage, err := r.Damage(ctx)
	return transferOf(from, damage), err
}
