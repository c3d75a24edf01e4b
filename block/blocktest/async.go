package blocktest

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
)

// Started wraps d so that every second read or write uses the asynchronous interface, if available.
// d must be a block.Starter.
func Started(d block.Device) block.Device { return &starting{Device: d, s: d.(block.Starter)} }

type starting struct {
	block.Device
	s block.Starter
	n atomic.Int64
}

func (d *starting) Inner() block.Device { return d.Device }

func (d *starting) ReadAt(ctx context.Context, p []byte, off int64) error {
	r, ok := d.s.(block.ReadStarter)
	if !ok || d.n.Add(1)%2 == 0 || !r.StartsReads() || ctx.Err() != nil {
		return d.Device.ReadAt(ctx, p, off)
	}
	e := NewEnd()
	r.StartRead(p, off, e)
	r.Push()
	return e.Wait()
}

func (d *starting) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if d.n.Add(1)%2 == 0 || !d.s.Starts() || ctx.Err() != nil {
		return d.Device.WriteAt(ctx, p, off, fl)
	}
	e := NewEnd()
	d.s.StartWrite(p, off, fl, e)
	d.s.Push()
	return e.Wait()
}

// End receives the result of an asynchronous request (block.Ender).
type End struct {
	err   error
	ended int
	told  chan struct{}
}

// NewEnd returns an End for one read or write.
func NewEnd() *End { return &End{told: make(chan struct{}, 2)} }

// Ended implements block.Ender.
func (e *End) Ended(err error, _ block.Boot) { e.err, e.ended = err, e.ended+1 }

// Told implements block.Ender.
func (e *End) Told() { e.told <- struct{}{} }

// Wait waits for the request and returns its result.
func (e *End) Wait() error {
	<-e.told
	if e.ended != 1 {
		return fmt.Errorf("completion reported %d times: %w", e.ended, e.err)
	}
	return e.err
}
