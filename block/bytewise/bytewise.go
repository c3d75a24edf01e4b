// Package bytewise provides file-like access to a block.Device at any offset and length. A partial
// block is written by read-modify-write, during which all other writes are blocked.
//
// If a device is offered through several interfaces, all of them must share one Device from this
// package.
package bytewise

import (
	"context"
	"fmt"
	"sync"

	"github.com/blockhouse-san/blockhouse/block"
)

// Device is a block.Device that never returns ErrMisaligned. Its Info is that of the underlying
// device.
type Device struct {
	block.Device

	// parts is read-locked for writes of whole blocks and write-locked for partial writes.
	// Otherwise a read-modify-write could undo another write that was acknowledged between its read
	// and its write.
	parts sync.RWMutex
}

// New returns a device on top of d that accepts any offset and length.
func New(d block.Device) *Device { return &Device{Device: d} }

// Inner implements block.Wrapper.
func (d *Device) Inner() block.Device { return d.Device }

// around returns the smallest range of whole blocks that contains [off, off+n).
func around(i block.Info, off, n int64) (from, to int64) {
	bs := int64(i.BlockSize)
	return off / bs * bs, (off + n + bs - 1) / bs * bs
}

// check rejects a range outside the device, and reports whether [off, off+n) is block-aligned.
func check(i block.Info, off, n int64) (whole bool, err error) {
	if off < 0 || n < 0 || off > i.Size || n > i.Size-off {
		return false, fmt.Errorf("%w: range [%d,+%d), device size %d", block.ErrOutOfRange, off, n, i.Size)
	}
	bs := int64(i.BlockSize)
	return off%bs == 0 && n%bs == 0, nil
}

// ReadAt fills p with the data at off.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	i, n := d.Info(), int64(len(p))
	whole, err := check(i, off, n)
	switch {
	case err != nil:
		return err
	case whole:
		return d.Device.ReadAt(ctx, p, off)
	}
	from, to := around(i, off, n)
	b := block.Get(int(to - from))
	defer b.Free()
	if err := d.Device.ReadAt(ctx, b.B, from); err != nil {
		return err
	}
	copy(p, b.B[off-from:])
	return nil
}

// WriteAt writes p at off.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	i, n := d.Info(), int64(len(p))
	whole, err := check(i, off, n)
	switch {
	case err != nil:
		return err
	case whole:
		d.parts.RLock()
		defer d.parts.RUnlock()
		return d.Device.WriteAt(ctx, p, off, fl)
	}

	d.parts.Lock()
	defer d.parts.Unlock()
	from, to := around(i, off, n)
	b := block.Get(int(to - from))
	defer b.Free()
	bs := int64(i.BlockSize)
	if from < off || to-from == bs {
		if err := d.Device.ReadAt(ctx, b.B[:bs], from); err != nil {
			return err
		}
	}
	if off+n < to && to-from > bs {
		if err := d.Device.ReadAt(ctx, b.B[to-from-bs:], to-bs); err != nil {
			return err
		}
	}
	copy(b.B[off-from:], p)
	return d.Device.WriteAt(ctx, b.B, from, fl)
}

// WriteZeroes makes the range read as zeroes.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	i := d.Info()
	whole, err := check(i, off, n)
	if err != nil {
		return err
	}
	if !whole {
		// Write the partial blocks at both ends as data. The remainder is block-aligned.
		bs := int64(i.BlockSize)
		head := min((bs-off%bs)%bs, n)
		tail := (off + n) % bs
		if head == n {
			tail = 0
		}
		for _, part := range [][2]int64{{off, head}, {off + n - tail, tail}} {
			if part[1] > 0 {
				if err := d.WriteAt(ctx, make([]byte, part[1]), part[0], fl&^block.MayUnmap); err != nil {
					return err
				}
			}
		}
		off, n = off+head, n-head-tail
	}
	if n == 0 {
		return nil
	}
	d.parts.RLock()
	defer d.parts.RUnlock()
	return d.Device.WriteZeroes(ctx, off, n, fl)
}

// Unmap deallocates the whole blocks of the range.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	i := d.Info()
	if _, err := check(i, off, n); err != nil {
		return err
	}
	bs := int64(i.BlockSize)
	from, to := (off+bs-1)/bs*bs, (off+n)/bs*bs
	if from >= to {
		return nil
	}
	d.parts.RLock()
	defer d.parts.RUnlock()
	return d.Device.Unmap(ctx, from, to-from)
}

// Extents describes [off, off+n). A partial block is reported with the state of the whole block.
func (d *Device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	i := d.Info()
	if _, err := check(i, off, n); err != nil || n == 0 {
		return nil, err
	}
	from, to := around(i, off, n)
	es, err := d.Device.Extents(ctx, from, to-from)
	if err != nil || len(es) == 0 {
		return es, err
	}
	es[0].Off, es[0].Len = off, es[0].Len-(off-from)
	es[len(es)-1].Len -= to - (off + n)
	return es, nil
}
