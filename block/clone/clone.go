// Package clone presents a read-only source as a writable device before its data has been copied.
//
// The source is divided into chunks. A Map records which chunks are in the inner device, and all
// others are read from the source. Copying a chunk does not change what the device reads, so each
// replica of a volume copies at its own pace. docs/formats/clone.md describes the map.
package clone

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
)

// Source is the data from which a clone starts. It never changes, and its unmapped extents read as
// zeroes. The methods are those of block.Device.
type Source interface {
	ReadAt(ctx context.Context, p []byte, off int64) error
	Extents(ctx context.Context, off, n int64) ([]block.Extent, error)
}

// Device is a clone. It may be larger than its source.
type Device struct {
	block.Device
	starter block.ReadStarter // nil if the inner device has no asynchronous I/O
	source  Source
	chunks  *Map
	claims  claims
	commits commits
	used    atomic.Bool // see TakeActivity

	// open is held for reading by every call that uses the source or writes the map.
	open   sync.RWMutex
	closed bool
}

// New returns a clone that is stored in inner. The clone owns inner and m, unless New fails.
func New(inner block.Device, m *Map, source Source) (*Device, error) {
	if err := inner.Info().Check(0, m.Size); err != nil {
		return nil, fmt.Errorf("open a clone of %d bytes: %w", m.Size, err)
	}
	d := &Device{Device: inner, source: source, chunks: m}
	d.starter, _ = inner.(block.ReadStarter)
	return d, nil
}

// Inner implements block.Wrapper.
func (d *Device) Inner() block.Device { return d.Device }

// Failed implements block.Failer.
func (d *Device) Failed() error {
	if err := block.Failed(d.chunks.file); err != nil {
		return err
	}
	return block.Failed(d.Device)
}

// Resize implements block.Resizer.
func (d *Device) Resize(size int64) error {
	if r, ok := d.Device.(block.Resizer); ok {
		return r.Resize(size)
	}
	return errors.New("the backing store cannot grow")
}

// Close closes the inner device and the map.
func (d *Device) Close() error {
	d.open.Lock()
	defer d.open.Unlock()
	d.closed = true
	return errors.Join(d.Device.Close(), d.chunks.Close())
}

// whileOpen runs call, and delays Close until it returns.
func (d *Device) whileOpen(call func() error) error {
	d.open.RLock()
	defer d.open.RUnlock()
	if d.closed {
		return block.ErrClosed
	}
	return call()
}

// TakeActivity reports whether the device was read or written since the previous call.
//
// Deprecated: The budget of the node measures the I/O of hosts.
func (d *Device) TakeActivity() bool { return d.used.Swap(false) }

// direct reports whether a request needs only the inner device, which also refuses invalid ranges.
func (d *Device) direct(off, n int64) bool {
	if d.chunks.Complete() {
		return true
	}
	if !d.used.Load() {
		d.used.Store(true)
	}
	return d.Info().Check(off, n) != nil || d.chunks.has(span{off, off + n})
}

// ReadAt reads each chunk from the inner device or from the source. It copies nothing.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	if d.direct(off, int64(len(p))) {
		return d.Device.ReadAt(ctx, p, off)
	}
	return d.whileOpen(func() error {
		for run, copied := range d.chunks.runs(span{off, off + int64(len(p))}) {
			var err error
			part := p[run.off-off : run.end-off]
			if !copied {
				err = d.source.ReadAt(ctx, part, run.off)
			}
			// The source may have been released because the last chunk was copied during the read.
			if copied || err != nil && d.chunks.has(run) {
				err = d.Device.ReadAt(ctx, part, run.off)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// Extents combines the extents of the inner device and of the source.
func (d *Device) Extents(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	if d.direct(off, n) {
		return d.Device.Extents(ctx, off, n)
	}
	err = d.whileOpen(func() error {
		if err := ctx.Err(); err != nil {
			return err
		}
		fromSource := extentsOrMapped(ctx, d.source, span{off, min(off+n, d.chunks.Size)})
		for run, copied := range d.chunks.runs(span{off, off + n}) {
			for len(fromSource) > 0 && spanOf(fromSource[0]).end <= run.off {
				fromSource = fromSource[1:]
			}
			extents := fromSource
			if copied {
				if extents, err = d.Device.Extents(ctx, run.off, run.size()); err != nil {
					return err
				}
			}
			out = appendExtents(out, extents, run)
		}
		return nil
	})
	return out, err
}

// extentsOrMapped returns the extents of a source. If it is unavailable, any block may hold data.
func extentsOrMapped(ctx context.Context, source Source, s span) []block.Extent {
	extents, err := source.Extents(ctx, s.off, s.size())
	if err != nil {
		return []block.Extent{{Off: s.off, Len: s.size(), Mapped: true}}
	}
	return extents
}

// appendExtents appends the leading extents that overlap s, clipped to s, and merges equal neighbors.
func appendExtents(out, extents []block.Extent, s span) []block.Extent {
	for _, e := range extents {
		part := spanOf(e).within(s)
		switch last := len(out) - 1; {
		case part.size() <= 0:
			return out
		case last >= 0 && out[last].Mapped == e.Mapped:
			out[last].Len += part.size()
		default:
			out = append(out, block.Extent{Off: part.off, Len: part.size(), Mapped: e.Mapped})
		}
	}
	return out
}
