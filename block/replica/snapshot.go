package replica

import (
	"context"
	"errors"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// MaxHold is the longest time for which a snapshot holds writes.
const MaxHold = 500 * time.Millisecond

// This line checks at compile time that core and block agree on the flag.
var _ = [1]struct{}{}[uint8(block.Repair)-core.Repair]

// Snapshots is the snapshot layer of a backing store. Package block/snap implements it.
type Snapshots interface {
	// Cut fixes the contents of a prepared snapshot while no write is in flight. If held is not nil,
	// Cut calls it first, and fails if it fails.
	Cut(ctx context.Context, id uint64, held func() error) error
	// Discard gives up all snapshots.
	Discard(why string)
}

// cutting is the snapshot that this replica is taking as the primary.
type cutting struct {
	ctx  context.Context
	id   uint64
	held func(context.Context) error

	// These fields are guarded by Volume.mu.
	released time.Time // when writes continued
	err      error     // why the volume could not be held
	cut      *core.Cut
}

// Snapshot cuts a prepared snapshot at the same point on all in-sync replicas, and returns how long
// it held writes. It works only on the primary. The caller must then commit the snapshot on the
// replicas in the result, and remove it on all others.
//
// The function held is called while no write is in flight, so that the caller can wait for other
// volumes. It must return when its context ends, and must not read the volume, because a read waits
// for the held writes that it overlaps.
func (v *Volume) Snapshot(ctx context.Context, id uint64, held func(context.Context) error) (core.Cut, time.Duration, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, MaxHold, core.ErrSnapAbandoned)
	defer cancel()
	c := &cutting{ctx: ctx, id: id, held: held}
	if !v.cutting.CompareAndSwap(nil, c) {
		return core.Cut{}, 0, errors.New("another snapshot is being taken")
	}
	defer v.cutting.Store(nil)

	done := make(results, 1)
	v.start(core.Snap, nil, int64(id), 0, 0, done)
	// The timeout needs its own goroutine, because push may run another caller's write, which can stall.
	abandoned := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(abandoned)
		v.event(func(env.Boot) { v.mu.m.AbandonSnap() })
	})
	v.push()
	err := <-done
	if !stop() {
		<-abandoned
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err = errors.Join(err, c.err); err != nil {
		return core.Cut{}, 0, err
	}
	return *c.cut, c.released.Sub(began), nil
}

// cut performs an Action of kind Snap.
func (v *Volume) cut(id uint64) error {
	c := v.cutting.Load()
	if c == nil || c.id != id { // this replica is a secondary
		ctx, cancel := context.WithTimeout(v.run, MaxHold)
		defer cancel()
		return v.cutStore(ctx, id, nil)
	}
	held := false
	err := v.cutStore(c.ctx, id, func() error {
		err := c.held(c.ctx)
		held = err == nil
		return err
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	c.released = time.Now()
	if !held {
		c.err = err // after any other error, the secondaries can still have the snapshot
	}
	return err
}

func (v *Volume) cutStore(ctx context.Context, id uint64, held func() error) error {
	if v.o.Snapshots == nil {
		return errors.New("the backing store does not support snapshots")
	}
	return v.o.Snapshots.Cut(ctx, id, held)
}
