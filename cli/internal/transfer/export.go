package transfer

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/diskimage"
)

// readSize is the length of a request. It is the largest for which every process on the way has pooled buffers.
const readSize = 1 << 20

// CopyTo writes the snapshot to an image, and finishes the image. It reads only the allocated
// ranges. The calls of progress are not concurrent, and get the offset that the copy has reached.
func (s *Snapshot) CopyTo(ctx context.Context, w diskimage.Writer, progress func(done int64)) error {
	for off := int64(0); off < s.Size; off += api.MaxExtentRange {
		extents, err := s.Extents(ctx, off, min(api.MaxExtentRange, s.Size-off))
		if err != nil {
			return err
		}
		err = s.readInOrder(ctx, readsFor(extents, s.Size), func(p []byte, at int64) error {
			s.done.Store(at)
			progress(at)
			return w.Write(p, at)
		})
		if err != nil {
			return err
		}
	}
	return w.Finish()
}

// readsFor returns the requests that cover the mapped extents, aligned for a diskimage.Writer.
func readsFor(extents []block.Extent, size int64) (reads []api.ByteRange) {
	var covered int64 // the end of the last request
	for _, e := range extents {
		for off := max(covered, e.Off-e.Off%diskimage.WriteUnit); e.Mapped && off < e.Off+e.Len; off = covered {
			if len(reads) == 0 || off > covered || reads[len(reads)-1].Length == readSize {
				reads = append(reads, api.ByteRange{Offset: off})
			}
			covered = min(off+diskimage.WriteUnit, size)
			reads[len(reads)-1].Length += covered - off
		}
	}
	return reads
}

// readInOrder sends several requests at a time, and passes their results to use one after the other.
func (s *Snapshot) readInOrder(ctx context.Context, reads []api.ByteRange, use func(p []byte, off int64) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(2 * parallel) // reads are half as long as the writes of an import
	previous := make(chan struct{})
	close(previous)
	for _, r := range reads {
		turn, used := previous, make(chan struct{})
		previous = used
		group.Go(func() error {
			buf := block.Get(int(r.Length))
			defer buf.Free()
			err := s.ReadAt(ctx, buf.B, r.Offset)
			if err != nil {
				return err
			}
			select {
			case <-turn:
			case <-ctx.Done():
				return ctx.Err()
			}
			if err = use(buf.B, r.Offset); err == nil {
				close(used)
			}
			return err
		})
	}
	return group.Wait()
}
