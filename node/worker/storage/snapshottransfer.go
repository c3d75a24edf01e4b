package storage

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

const (
	// transferPiece is the largest number of bytes that a transfer reads at a time.
	transferPiece = 256 << 10
	// transferDepth is the number of pieces in flight.
	transferDepth = 8
)

// snapshotTransfer copies ranges of a snapshot to a device.
type snapshotTransfer struct {
	from snapdata.Source
	// ranges returns, in order, what to copy of [off, off+n).
	ranges func(ctx context.Context, off, n int64) ([]block.Extent, error)
	// budget paces the copy. It is nil if hosts wait for the copy.
	budget *budget.Budget
}

// changesSince returns the transfer that turns the contents of the snapshot since into those of from.
func changesSince(from snapdata.Source, since uint64) snapshotTransfer {
	return snapshotTransfer{from: from, ranges: func(ctx context.Context, off, n int64) ([]block.Extent, error) {
		return from.Changed(ctx, since, off, n)
	}}
}

// transferOf returns the transfer of the given sorted ranges.
func transferOf(from snapdata.Source, ranges []block.Extent) snapshotTransfer {
	return snapshotTransfer{from: from, ranges: func(_ context.Context, off, n int64) ([]block.Extent, error) {
		return clipExtents(ranges, []block.Extent{{Off: off, Len: n}}), nil
	}}
}

// clipExtents returns the parts of extents that lie within ranges. Both are sorted.
func clipExtents(extents, ranges []block.Extent) (out []block.Extent) {
	for len(extents) > 0 && len(ranges) > 0 {
		e, r := extents[0], ranges[0]
		if off, end := max(e.Off, r.Off), min(e.Off+e.Len, r.Off+r.Len); off < end {
			out = append(out, block.Extent{Off: off, Len: end - off, Mapped: e.Mapped})
		}
		if e.Off+e.Len < r.Off+r.Len {
			extents = extents[1:]
		} else {
			ranges = ranges[1:]
		}
	}
	return out
}

// each visits the ranges, split into data and zeroes.
func (t snapshotTransfer) each(ctx context.Context, visit func(block.Extent)) error {
	for off, size := int64(0), t.from.Info().Size; off < size; off += snapdata.Window {
		n := min(snapdata.Window, size-off)
		ranges, err := t.ranges(ctx, off, n)
		var extents []block.Extent
		if err == nil && len(ranges) > 0 {
			extents, err = t.from.Extents(ctx, off, n)
		}
		if err != nil {
			return err
		}
		for _, e := range clipExtents(extents, ranges) {
			visit(e)
		}
	}
	return ctx.Err()
}

// measure returns the number of bytes to copy, and how many of them are not zeroes.
func (t snapshotTransfer) measure(ctx context.Context) (total, data int64, err error) {
	err = t.each(ctx, func(e block.Extent) {
		total += e.Len
		if e.Mapped {
			data += e.Len
		}
	})
	return total, data, err
}

// copyTo performs the transfer, and passes the length of each completed piece to advance.
func (t snapshotTransfer) copyTo(ctx context.Context, to block.Device, advance func(int64)) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(transferDepth + 1)
	g.Go(func() error {
		return t.each(ctx, func(e block.Extent) {
			for e.Len > 0 && ctx.Err() == nil {
				piece := e
				if e.Mapped {
					piece.Len = min(e.Len, transferPiece)
				}
				e.Off, e.Len = e.Off+piece.Len, e.Len-piece.Len
				g.Go(func() error {
					err := t.budget.Step(ctx, min(piece.Len, transferPiece), func() error { return t.copyPiece(ctx, to, piece) })
					if err == nil {
						advance(piece.Len)
					}
					return err
				})
			}
		})
	})
	return g.Wait()
}

func (t snapshotTransfer) copyPiece(ctx context.Context, to block.Device, e block.Extent) error {
	if !e.Mapped {
		return to.WriteZeroes(ctx, e.Off, e.Len, block.MayUnmap)
	}
	buf := block.Get(int(e.Len))
	defer buf.Free()
	if err := t.from.ReadAt(ctx, buf.B, e.Off); err != nil {
		return err
	}
	return to.WriteAt(ctx, buf.B, e.Off, 0)
}
