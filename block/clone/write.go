package clone

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

// WriteAt writes p. If it needs an unreadable chunk of the source, the error also matches
// block.ErrPartialWrite. The same applies to the other modifying methods.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return d.modify(ctx, off, int64(len(p)), func() error { return d.Device.WriteAt(ctx, p, off, fl) })
}

func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.modify(ctx, off, n, func() error { return d.Device.WriteZeroes(ctx, off, n, fl) })
}

func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	return d.modify(ctx, off, n, func() error { return d.Device.Unmap(ctx, off, n) })
}

// modify runs write, which replaces a range of the inner device. Only the chunks that the range
// covers in part are read from the source. All chunks are in the map before modify returns, because
// a write must survive the end of the process even without a flush (SAFETY §9.14).
func (d *Device) modify(ctx context.Context, off, n int64, write func() error) error {
	if d.direct(off, n) {
		return write()
	}
	s := span{off, off + n}
	whole := d.chunks.around(s)
	written := false
	err := d.settle(whole, func() error {
		edges := []span{d.chunks.around(span{s.off, s.off + 1})}
		if edges[0] != whole {
			edges = append(edges, d.chunks.around(span{whole.end - 1, whole.end}))
		}
		for _, edge := range edges {
			if edge.within(s) == edge {
				continue
			}
			if err := d.copyMissing(ctx, edge); err != nil {
				return err
			}
		}
		written = true
		return write()
	})
	if err != nil || written {
		return err
	}
	return write()
}

// AtomicLimits implements block.AtomicWriter.
func (d *Device) AtomicLimits() (longest, unit int64) {
	if a, ok := d.Device.(block.AtomicWriter); ok {
		return a.AtomicLimits()
	}
	return 0, 0
}

// WriteAtomic implements block.AtomicWriter. It copies all chunks first, because the map does not
// change atomically.
func (d *Device) WriteAtomic(ctx context.Context, p []byte, off int64) error {
	a, ok := d.Device.(block.AtomicWriter)
	if !ok {
		return fmt.Errorf("atomic write: %w", errors.ErrUnsupported)
	}
	if n := int64(len(p)); !d.direct(off, n) {
		if err := d.copyDurably(ctx, d.chunks.around(span{off, off + n})); err != nil {
			return err
		}
	}
	return a.WriteAtomic(ctx, p, off)
}

// settle calls store to put the missing chunks of s into the inner device, and adds them to the map.
// It does not call store if no chunk is missing.
func (d *Device) settle(s span, store func() error) error {
	return d.whileOpen(func() error {
		d.claims.claim(s)
		defer d.claims.release(s)
		if d.chunks.has(s) {
			return nil
		}
		if err := store(); err != nil {
			return err
		}
		return d.commit(s)
	})
}

func (d *Device) copyDurably(ctx context.Context, s span) error {
	return d.settle(s, func() error { return d.copyMissing(ctx, s) })
}

// sourceError is a failure to read the source. The clone's own store has not failed.
type sourceError struct{ error }

func (e sourceError) Unwrap() []error { return []error{e.error, block.ErrPartialWrite} }

// copyPiece is the largest read from the source, in bytes.
const copyPiece = 1 << 20

// copyMissing copies the missing chunks of a claimed span.
func (d *Device) copyMissing(ctx context.Context, s span) error {
	for run, copied := range d.chunks.runs(s) {
		for off := run.off; !copied && off < run.end; off += copyPiece {
			if err := d.copyRange(ctx, span{off, off + copyPiece}.within(run)); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyRange copies s, and leaves a hole for each chunk of zeroes.
func (d *Device) copyRange(ctx context.Context, s span) error {
	buf := block.Get(int(s.size()))
	defer buf.Free()
	if err := d.source.ReadAt(ctx, buf.B, s.off); err != nil {
		return sourceError{fmt.Errorf("read %d bytes at offset %d of the clone's source: %w", s.size(), s.off, err)}
	}
	for run := range sparse.Runs(buf.B, minChunk) {
		var err error
		off := s.off + run.Off
		if run.Zero {
			err = d.clear(ctx, span{off, off + int64(len(run.Data))})
		} else {
			err = d.Device.WriteAt(ctx, run.Data, off, 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// clear zeroes missing chunks. They are usually holes, but an interrupted write may have left data.
func (d *Device) clear(ctx context.Context, s span) error {
	extents, err := d.Device.Extents(ctx, s.off, s.size())
	if err == nil && len(extents) == 1 && !extents[0].Mapped && d.Info().Caps.UnmapZeroes {
		return nil
	}
	return d.Device.WriteZeroes(ctx, s.off, s.size(), block.MayUnmap)
}

// commits lets concurrent writes share their flushes.
type commits struct {
	running sync.Mutex // held while a batch is written
	mu      sync.Mutex // guards next
	next    *commitBatch
}

type commitBatch struct {
	spans []span
	once  sync.Once
	err   error
}

// commit makes the chunks of s durable, and then adds them to the map (SAFETY §9.13).
func (d *Device) commit(s span) error {
	c := &d.commits
	c.mu.Lock()
	if c.next == nil {
		c.next = &commitBatch{}
	}
	b := c.next
	b.spans = append(b.spans, s)
	c.mu.Unlock()

	b.once.Do(func() {
		c.running.Lock()
		defer c.running.Unlock()
		c.mu.Lock()
		c.next = nil
		c.mu.Unlock()
		ctx := context.Background() // one caller must not cancel the others
		if !mutation.Off(mutation.CloneFlushesFirst) {
			b.err = d.Flush(ctx)
		}
		if b.err == nil {
			b.err = d.chunks.add(ctx, b.spans)
		}
	})
	return b.err
}
