package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// A verification of a volume makes each replica compare its snapshots with those of the other replicas
// (SAFETY §9.24). A replica changes only its own snapshots, by the rule for the current data: it follows
// a majority that does not contradict an operator's choice, and otherwise reports the difference.

// snapshotComparison compares one snapshot of the local replica with the same snapshot on other nodes.
type snapshotComparison struct {
	sources []snapdata.Source // the local one is first
	holders int               // the number of replicas that have the snapshot, even if they are offline
	chosen  int               // index of the source that an operator has declared correct, or -1
	pace    func(n int) error

	wrong   [][]block.Extent // by source: the local blocks that this source must replace
	differs bool             // some difference has no majority
}

// compareSnapshots compares the local snapshots from the newest to the oldest, because a snapshot reads
// its unchanged blocks from the next newer one. from is the node that an operator has chosen, or "".
// It returns false if an error made it skip a snapshot.
func (k *snapshotKeeper) compareSnapshots(ctx context.Context, local []snap.Snapshot, from string, pace func(int) error) bool {
	complete := true
	for i, l := range slices.Backward(local) {
		err := k.compareSnapshot(ctx, l, local[i+1:], from, pace)
		if err != nil && ctx.Err() == nil && !errors.Is(sourceError(err), snapdata.ErrNotFound) {
			k.service.log.Warn("cannot compare a snapshot with the other replicas", zap.String("uuid", k.m.uuid),
				zap.Uint64("snapshot", l.ID), zap.Error(err))
			complete = false
		}
	}
	return complete
}

func (k *snapshotKeeper) compareSnapshot(ctx context.Context, l snap.Snapshot, newer []snap.Snapshot, from string,
	pace func(int) error) error {
	s := k.service.reps.stateOf(k.m.uuid)
	own, err := s.localSnapshot(l.ID)
	if err != nil {
		return err
	}
	if from != "" && !s.rec.Config.InSync(from) { // a majority of the others could contradict it
		return fmt.Errorf("the chosen replica on %s is no longer in sync", from)
	}
	x := s.rec.Snapshot(l.ID)
	c := snapshotComparison{sources: []snapdata.Source{own}, holders: len(x.Nodes), pace: pace}
	nodes := []string{s.want.node}
	for _, node := range x.Nodes {
		if node != s.want.node && s.rec.Config.InSync(node) {
			nodes, c.sources = append(nodes, node), append(c.sources, k.service.snapshotPeer(node).Source(k.m.uuid, l.ID, own.Info()))
		}
	}
	c.chosen = slices.Index(nodes, from)
	since := uint64(snap.Current)
	for _, n := range slices.Backward(newer) {
		if y := s.rec.Snapshot(n.ID); y != nil && !slices.ContainsFunc(nodes, func(node string) bool { return !y.On(node) }) {
			since = n.ID
		}
	}
	if len(nodes) > 1 && c.chosen != 0 {
		if err := c.run(ctx, since); err != nil {
			return err
		}
		if err := k.repairFrom(ctx, l.ID, &c); err != nil {
			return err
		}
	}
	if c.differs == l.Differs || !c.differs && len(nodes) < c.holders { // the replica that differs may be offline
		return nil
	}
	return k.m.snapshots.SetDiffers(l.ID, c.differs)
}

// repairFrom replaces the blocks of a local snapshot that a comparison has found to be wrong.
func (k *snapshotKeeper) repairFrom(ctx context.Context, id uint64, c *snapshotComparison) error {
	if !slices.ContainsFunc(c.wrong, func(ranges []block.Extent) bool { return len(ranges) > 0 }) {
		return nil
	}
	k.service.log.Warn("repairing a snapshot that differs from the other replicas", zap.String("uuid", k.m.uuid),
		zap.Uint64("snapshot", id))
	k.changing.Lock()
	defer k.changing.Unlock()
	return k.m.snapshots.Repair(id, func(raw block.Device) (err error) {
		for i := 1; i < len(c.sources) && err == nil; i++ {
			err = transferOf(c.sources[i], c.wrong[i]).copyTo(ctx, plaintextView(k.m.rep.Device(), raw), func(int64) {})
		}
		return err
	})
}

// run compares the blocks that have changed on any of the replicas between the snapshot and since.
func (c *snapshotComparison) run(ctx context.Context, since uint64) error {
	c.wrong = make([][]block.Extent, len(c.sources))
	for off, size := int64(0), c.sources[0].Info().Size; off < size; off += snapdata.Window {
		var changed []block.Extent
		for _, s := range c.sources {
			ranges, err := s.Changed(ctx, since, off, min(snapdata.Window, size-off))
			if err != nil {
				return err
			}
			changed = append(changed, ranges...)
		}
		slices.SortFunc(changed, func(a, b block.Extent) int { return cmp.Compare(a.Off, b.Off) })
		at := off
		for _, e := range changed {
			for at = max(at, e.Off); at < e.Off+e.Len; {
				n := min(transferPiece, e.Off+e.Len-at)
				if err := c.compare(ctx, at, n); err != nil {
					return err
				}
				at += n
			}
		}
	}
	return nil
}

// compare compares one piece. It leaves out the blocks that a replica cannot read, because that replica
// reports and repairs them.
func (c *snapshotComparison) compare(ctx context.Context, off, n int64) error {
	if err := c.pace(int(n)); err != nil {
		return err
	}
	versions := make([][]byte, len(c.sources)) // nil if unreadable
	for i, s := range c.sources {
		buf := block.Get(int(n))
		defer buf.Free()
		switch err := s.ReadAt(ctx, buf.B, off); {
		case err == nil:
			versions[i] = buf.B
		case !errors.Is(err, block.ErrMedium):
			return err
		case n > snap.BlockSize:
			half := (n/2 + snap.BlockSize - 1) / snap.BlockSize * snap.BlockSize
			return errors.Join(c.compare(ctx, off, half), c.compare(ctx, off+half, n-half))
		}
	}
	for at := int64(0); at < n && versions[0] != nil; at += snap.BlockSize {
		end := min(at+snap.BlockSize, n)
		same := func(a, b int) bool {
			return versions[b] != nil && bytes.Equal(versions[a][at:end], versions[b][at:end])
		}
		switch right := c.correctSource(versions, same); {
		case right < 0:
			c.differs = true
		case !same(0, right):
			c.wrong[right] = append(c.wrong[right], block.Extent{Off: off + at, Len: end - at})
		}
	}
	return nil
}

// correctSource returns the index of a source that has the correct version of a block, or -1.
func (c *snapshotComparison) correctSource(versions [][]byte, same func(a, b int) bool) int {
	for a := range versions {
		if c.chosen >= 0 && versions[c.chosen] != nil && a != c.chosen {
			continue
		}
		votes, readable := 0, 0
		for b := 0; b < len(versions) && versions[a] != nil; b++ {
			if versions[b] != nil {
				readable++
			}
			if same(a, b) {
				votes++
			}
		}
		if votes > 0 && (votes == readable || 2*votes > c.holders) {
			return a
		}
	}
	return -1
}
