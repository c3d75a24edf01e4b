package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// device presents the volume as a block.Device. While there is no other replica, it is in direct
// mode, in which calls bypass core and go straight to the backing store.
type device struct {
	v     *Volume
	store block.Device

	// gate is read-locked by calls in direct mode, so that a mode change waits for them.
	gate   sync.RWMutex
	direct atomic.Bool // written under gate
	closed bool
	size   atomic.Int64 // of the volume; the backing store may already be larger

	starter block.ReadStarter // the backing store, if it implements ReadStarter
	local   directBatch
	handed  atomic.Bool // core has requests that were started but not yet pushed

	deallocating sync.Mutex   // held for each step of deallocate
	batch        atomic.Int64 // number of pieces that deallocate may submit together
}

func newDevice(v *Volume, store block.Device) *device {
	d := &device{v: v, store: store}
	d.starter, _ = store.(block.ReadStarter)
	d.size.Store(v.o.Config.Size)
	return d
}

// setDirect switches direct mode on or off and returns the previous mode.
func (d *device) setDirect(on bool) (was bool) {
	d.gate.Lock()
	defer d.gate.Unlock()
	return d.direct.Swap(on && !d.closed)
}

func (d *device) close() {
	d.gate.Lock()
	d.direct.Store(false)
	d.closed = true
	d.gate.Unlock()
}

// enter starts a call. If it returns direct, the caller must call gate.RUnlock.
func (d *device) enter(ctx context.Context, off, n int64) (direct bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	d.gate.RLock()
	if d.direct.Load() && off+n <= d.size.Load() && off+n >= 0 {
		return true, nil // the backing store does the remaining checks
	}
	defer d.gate.RUnlock()
	if d.closed {
		return false, fmt.Errorf("volume %s: %w", d.v.o.Config.UUID, block.ErrClosed)
	}
	return false, d.Info().Check(off, n)
}

// Info does not take the gate, because a mode change waits for the disk and callers query all
// volumes together.
func (d *device) Info() block.Info {
	i := d.store.Info()
	i.Size = min(i.Size, d.size.Load())
	i.Caps.Fences = true
	return i
}

// Inner returns the local backing store (block.Wrapper).
func (d *device) Inner() block.Device { return d.store }

// each splits a request into operations of at most core.MaxLen and submits them.
func (d *device) each(k core.Kind, p []byte, off, n int64, fl block.Flags) error {
	for {
		c := min(n, core.MaxLen)
		var q []byte
		if p != nil {
			q = p[:c]
		}
		_, err := d.v.submit(k, q, off, c, fl)
		if k == core.Read && c > core.SumSize && errors.Is(err, block.ErrMedium) {
			// The replicas may be damaged in different places, so retry each half separately.
			h := (off+c/2)/core.SumSize*core.SumSize - off
			if h <= 0 {
				h = core.SumSize - off%core.SumSize
			}
			if err = d.each(k, q[:h], off, h, fl); err == nil {
				err = d.each(k, q[h:], off+h, c-h, fl)
			}
		}
		if err != nil {
			return err
		}
		if n -= c; n == 0 {
			return nil
		}
		off += c
		if p != nil {
			p = p[c:]
		}
	}
}

func (d *device) ReadAt(ctx context.Context, p []byte, off int64) error {
	direct, err := d.enter(ctx, off, int64(len(p)))
	if direct {
		defer d.gate.RUnlock()
		defer d.v.o.Budget.End(d.v.o.Budget.Begin())
		return d.store.ReadAt(ctx, p, off)
	}
	if err != nil || len(p) == 0 {
		return err
	}
	return d.each(core.Read, p, off, int64(len(p)), 0)
}

func (d *device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	direct, err := d.enter(ctx, off, int64(len(p)))
	if direct {
		defer d.gate.RUnlock()
		defer d.v.o.Budget.End(d.v.o.Budget.Begin())
		return d.v.writeDirect(fl, func() error { return d.store.WriteAt(ctx, p, off, fl) })
	}
	if err != nil || len(p) == 0 {
		return err
	}
	return d.each(core.Write, p, off, int64(len(p)), fl)
}

func (d *device) Flush(ctx context.Context) error {
	direct, err := d.enter(ctx, 0, 0)
	if direct {
		defer d.gate.RUnlock()
		defer d.v.o.Budget.End(d.v.o.Budget.Begin())
		return d.v.flushDirect(func() error { return d.store.Flush(ctx) })
	}
	if err != nil {
		return err
	}
	return d.each(core.Flush, nil, 0, 0, 0)
}

func (d *device) Unmap(ctx context.Context, off, n int64) error {
	direct, err := d.enter(ctx, off, n)
	if direct {
		defer d.gate.RUnlock()
		return d.v.writeDirect(0, func() error { return d.store.Unmap(ctx, off, n) })
	}
	if err != nil || n == 0 {
		return err
	}
	return d.deallocate(ctx, core.Unmap, off, n, 0)
}

func (d *device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	direct, err := d.enter(ctx, off, n)
	if direct {
		defer d.gate.RUnlock()
		return d.v.writeDirect(fl, func() error { return d.store.WriteZeroes(ctx, off, n, fl) })
	}
	if err != nil || n == 0 {
		return err
	}
	if fl&block.MayUnmap != 0 {
		return d.deallocate(ctx, core.Zero, off, n, fl)
	}
	return d.each(core.Zero, nil, off, n, fl)
}

// Extents returns the extents of the local replica, provided that it may serve.
func (d *device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	direct, err := d.enter(ctx, off, n)
	if direct {
		defer d.gate.RUnlock()
		return d.store.Extents(ctx, off, n)
	}
	if err != nil {
		return nil, err
	}
	lease := d.v.lease.Load()
	es, err := d.store.Extents(ctx, off, n)
	if err == nil && d.v.Valid(lease, d.v.o.Clock.Now()) != nil {
		return nil, fmt.Errorf("volume %s: %w", d.v.o.Config.UUID, block.ErrFenced)
	}
	return es, err
}

// Close closes the Volume.
func (d *device) Close() error { return d.v.Close() }

// AtomicLimits returns the backing store's limits while there is only one replica
// (block.AtomicWriter). Otherwise atomic writes are not supported, because after a primary fails
// during a write, reconciliation makes the replicas equal but may leave the write incomplete.
func (d *device) AtomicLimits() (longest, unit int64) {
	a, ok := d.store.(block.AtomicWriter)
	if !ok || !d.direct.Load() { // like Info, without taking the gate
		return 0, 0
	}
	return a.AtomicLimits()
}

// WriteAtomic writes all of p or none of it.
func (d *device) WriteAtomic(ctx context.Context, p []byte, off int64) error {
	a, ok := d.store.(block.AtomicWriter)
	if !ok {
		return fmt.Errorf("atomic write: %w: the backing store does not support atomic writes", block.ErrOutOfRange)
	}
	direct, err := d.enter(ctx, off, int64(len(p)))
	if direct {
		defer d.gate.RUnlock()
		return a.WriteAtomic(ctx, p, off)
	}
	if err == nil {
		err = fmt.Errorf("atomic write: %w: replicated volumes do not support atomic writes", block.ErrOutOfRange)
	}
	return err
}
