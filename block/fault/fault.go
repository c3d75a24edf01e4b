// Package fault wraps a backing store to inject faults in tests. Device injects errors, delays,
// stalls and wrong data, and PowerCut simulates the loss of unflushed writes in a power failure. Do
// not use it for data that must be kept.
package fault

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// Op is a set of device operations.
type Op uint8

// Device operations.
const (
	Read Op = 1 << iota
	Write
	Flush
	Unmap
	Zeroes
	Extents
	Any = Read | Write | Flush | Unmap | Zeroes | Extents
)

// Rule describes one fault. It matches calls in Ops whose range overlaps [Off, Off+Len). If Len is
// 0, it matches any range.
type Rule struct {
	Ops      Op
	Off, Len int64
	Skip     int             // number of matches to let through first
	Times    int             // number of matches to affect after that; 0 = all
	Err      error           // returned instead of making the call
	Delay    time.Duration   // delay before the call
	Hold     <-chan struct{} // the call waits for it, to simulate a stalled disk
	// Corrupt flips a bit in the first byte of the data that is read or written, to simulate silent
	// corruption.
	Corrupt bool

	hits int
}

// Device is a store with faults.
type Device struct {
	block.Device
	mu    sync.Mutex
	rules []*Rule
	hits  int
}

// New wraps d. Closing the result closes d.
func New(d block.Device, rules ...Rule) *Device {
	f := &Device{Device: d}
	f.Set(rules...)
	return f
}

// Set replaces the rules and resets their match counts.
func (d *Device) Set(rules ...Rule) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rules = nil
	for _, r := range rules {
		d.rules = append(d.rules, &r)
	}
}

// Hits returns the number of calls that a rule has affected since New.
func (d *Device) Hits() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hits
}

// Inner returns the underlying store (block.Wrapper).
func (d *Device) Inner() block.Device { return d.Device }

func (d *Device) hit(op Op, off, n int64) (r Rule) {
	d.mu.Lock()
	for _, x := range d.rules {
		if x.Ops&op == 0 || x.Len > 0 && (off+n <= x.Off || off >= x.Off+x.Len) {
			continue
		}
		x.hits++
		if x.hits <= x.Skip || x.Times > 0 && x.hits > x.Skip+x.Times {
			continue
		}
		d.hits++
		r = *x
		break
	}
	d.mu.Unlock()
	if r.Delay > 0 {
		time.Sleep(r.Delay)
	}
	if r.Hold != nil {
		<-r.Hold // ignores ctx, as the kernel would
	}
	return r
}

// ReadAt reads from the store, subject to the rules.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	r := d.hit(Read, off, int64(len(p)))
	if r.Err != nil {
		return r.Err
	}
	err := d.Device.ReadAt(ctx, p, off)
	if r.Corrupt && len(p) > 0 {
		p[0] ^= 1
	}
	return err
}

// WriteAt writes to the store, subject to the rules.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	r := d.hit(Write, off, int64(len(p)))
	if r.Err != nil {
		return r.Err
	}
	if r.Corrupt && len(p) > 0 {
		q := append([]byte(nil), p...)
		q[0] ^= 1
		p = q
	}
	return d.Device.WriteAt(ctx, p, off, fl)
}

// Flush flushes the store, subject to the rules.
func (d *Device) Flush(ctx context.Context) error {
	if r := d.hit(Flush, 0, d.Info().Size); r.Err != nil {
		return r.Err
	}
	return d.Device.Flush(ctx)
}

// Unmap deallocates a range, subject to the rules.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	if r := d.hit(Unmap, off, n); r.Err != nil {
		return r.Err
	}
	return d.Device.Unmap(ctx, off, n)
}

// WriteZeroes zeroes a range, subject to the rules.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	if r := d.hit(Zeroes, off, n); r.Err != nil {
		return r.Err
	}
	return d.Device.WriteZeroes(ctx, off, n, fl)
}

// Extents returns the store's extents, subject to the rules.
func (d *Device) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if r := d.hit(Extents, off, n); r.Err != nil {
		return nil, r.Err
	}
	return d.Device.Extents(ctx, off, n)
}

// Resize grows the store, if it can.
func (d *Device) Resize(size int64) error {
	r, ok := d.Device.(block.Resizer)
	if !ok {
		return errors.New("resize: the backing store cannot be resized")
	}
	return r.Resize(size)
}
