package snap

import (
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// mustPreserve reports whether a write may overwrite a block that is not preserved yet. The caller
// has entered the barrier. An invalid range needs nothing, because the inner device refuses it.
func (d *Device) mustPreserve(off, n int64, fl block.Flags) bool {
	h := d.head.Load()
	if h == nil || fl&block.Repair != 0 || off < 0 || n <= 0 {
		return false
	}
	end := min(blocksIn(off+n), h.blocks)
	return h.preserved.next(off/BlockSize, end, false) < end && d.Info().Check(off, n) == nil
}

// WriteAt preserves the old blocks and then writes.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	d.barrier.enter()
	defer d.barrier.leave()
	n := int64(len(p))
	if d.mustMark(fl) {
		d.MarkRepaired()
	}
	if d.mustPreserve(off, n, fl) {
		if err := d.preserve([]block.Extent{{Off: off, Len: n}}); err != nil {
			return err
		}
	}
	return d.withSpace(off, n, func() error { return d.Device.WriteAt(ctx, p, off, fl) })
}

// Unmap preserves the old blocks and then deallocates them.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	d.barrier.enter()
	defer d.barrier.leave()
	if err := d.preserveMapped(ctx, off, n, 0); err != nil {
		return err
	}
	return d.withSpace(off, 0, func() error { return d.Device.Unmap(ctx, off, n) })
}

// WriteZeroes preserves the old blocks and then zeroes them.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	d.barrier.enter()
	defer d.barrier.leave()
	if d.mustMark(fl) {
		d.MarkRepaired()
	}
	if err := d.preserveMapped(ctx, off, n, fl); err != nil {
		return err
	}
	need := n
	if fl&block.MayUnmap != 0 {
		need = 0
	}
	return d.withSpace(off, need, func() error { return d.Device.WriteZeroes(ctx, off, n, fl) })
}

// preserveMapped preserves a range that is about to become zeroes. It skips the holes, because
// their contents do not change.
func (d *Device) preserveMapped(ctx context.Context, off, n int64, fl block.Flags) error {
	if !d.mustPreserve(off, n, fl) {
		return nil
	}
	mapped, err := d.mapped(ctx, off, n)
	if err != nil {
		mapped = []block.Extent{{Off: off, Len: n}}
	}
	return d.preserve(mapped)
}

// mapped returns the parts of a range of the inner device that may hold anything but zeroes.
func (d *Device) mapped(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	if !d.Info().Caps.UnmapZeroes {
		return []block.Extent{{Off: off, Len: n, Mapped: true}}, nil
	}
	extents, err := d.Device.Extents(ctx, off, n)
	for _, e := range extents {
		if e.Mapped {
			out = append(out, e)
		}
	}
	return out, err
}

// withSpace runs a write of n bytes. If the disk is full, it may evict snapshots and repeat the write.
func (d *Device) withSpace(off, n int64, write func() error) error {
	before := d.o.Space.reclaims.Load()
	return d.repeatWithSpace(d.withinMargin(off, n, write), before, off, n, write)
}

func (d *Device) withinMargin(off, n int64, write func() error) error {
	if err := d.checkMargin(off, n); err != nil {
		return err
	}
	return write()
}

// repeatWithSpace is the rest of withSpace for a write that has returned err. Space.reclaims had the
// value before when the write began.
func (d *Device) repeatWithSpace(err error, before uint64, off, n int64, write func() error) error {
	for retried := false; errors.Is(err, block.ErrNoSpace); {
		switch {
		case d.reclaimedSince(before, n-d.extra()):
		case !retried && d.o.Space.Free != nil && d.hasSpace(n-d.extra()):
			retried = true // something other than an eviction has freed the space meanwhile
		default:
			return err
		}
		before = d.o.Space.reclaims.Load()
		err = d.withinMargin(off, n, write)
	}
	return err
}

// Starts implements block.Starter.
func (d *Device) Starts() bool { return d.starter != nil && d.starter.Starts() }

// StartsReads implements block.ReadStarter.
func (d *Device) StartsReads() bool { return d.starter != nil && d.starter.StartsReads() }

// Waits implements block.ReadStarter.
func (d *Device) Waits() bool { return false }

// StartRead starts a read of the inner device.
func (d *Device) StartRead(p []byte, off int64, end block.Ender) { d.starter.StartRead(p, off, end) }

// StartWrite is the asynchronous form of WriteAt.
func (d *Device) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	w := &asyncWrite{d: d, p: p, off: off, flags: fl, end: end, reclaims: d.o.Space.reclaims.Load()}
	if d.barrier.tryEnter() {
		w.admitted()
		return
	}
	go func() {
		d.barrier.enter()
		w.admitted()
		d.Push()
	}()
}

// Push submits all started requests.
func (d *Device) Push() {
	if d.queue.waiting.Load() && d.queue.claim() {
		go d.runQueue()
	}
	if d.starter != nil {
		d.starter.Push()
	}
}

// asyncWrite is a started write. It leaves the barrier when it ends.
type asyncWrite struct {
	d        *Device
	p        []byte
	off      int64
	end      block.Ender
	reclaims uint64 // Space.reclaims at the start
	flags    block.Flags
	late     bool // it ends in a goroutine
}

func (w *asyncWrite) admitted() {
	switch n := int64(len(w.p)); {
	case w.d.mustPreserve(w.off, n, w.flags):
		w.d.queue.add(newRequest(w.off, n, w.submit))
	case w.d.mustMark(w.flags):
		go func() {
			w.d.MarkRepaired()
			w.submit(nil)
			w.d.Push()
		}()
	default:
		w.submit(nil)
	}
}

// submit passes the write to the inner device, unless its blocks could not be preserved.
func (w *asyncWrite) submit(err error) {
	if err != nil {
		w.finish(err)
		return
	}
	if err := w.d.checkMargin(w.off, int64(len(w.p))); err != nil {
		go w.repeat(err)
		return
	}
	w.d.starter.StartWrite(w.p, w.off, w.flags, w)
}

func (w *asyncWrite) finish(err error) {
	w.d.barrier.leave()
	w.end.Ended(err, env.Real{}.Now())
	w.end.Told()
}

// Ended implements block.Ender.
func (w *asyncWrite) Ended(err error, now env.Boot) {
	if w.late = err != nil && errors.Is(err, block.ErrNoSpace); w.late {
		go w.repeat(err)
		return
	}
	w.d.barrier.leave()
	w.end.Ended(err, now)
}

// repeat is withSpace for a write that has already failed with err.
func (w *asyncWrite) repeat(err error) {
	write := func() error { return w.d.Device.WriteAt(context.Background(), w.p, w.off, w.flags) }
	w.finish(w.d.repeatWithSpace(err, w.reclaims, w.off, int64(len(w.p)), write))
}

// Told implements block.Ender.
func (w *asyncWrite) Told() {
	if !w.late {
		w.end.Told()
	}
}
