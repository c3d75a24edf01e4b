package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// errVerifying is returned because only one verification may run at a time.
var errVerifying = errors.New("a verification of this volume is already running")

// Verify compares the in-sync replicas in the background, at no more than rate bytes per second (0
// = no limit). It works only on the primary. A damaged replica is repaired from another one, and
// where more than half of the replicas agree, their data replaces that of the others. Differences
// without such a majority are left unchanged. State().Verify reports their size and the progress.
func (v *Volume) Verify(rate int64) error { return v.VerifyFrom(rate, "") }

// VerifyFrom is like Verify, but wherever the replicas differ, the replica on node is taken as
// correct. That replica must be in sync. An empty node selects no replica.
func (v *Volume) VerifyFrom(rate int64, node string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	known := node == "" || node == v.o.Node
	for _, p := range v.mu.st.Peers {
		known = known || p.Node == node && p.InSync
	}
	switch {
	case v.mu.closing:
		return block.ErrClosed
	case v.mu.stopping != nil:
		return errVerifying
	case v.mu.st.Role != core.Serving:
		return errors.New("verification must run on the volume's primary node")
	case !known:
		return fmt.Errorf("node %s does not have an in-sync replica", node)
	}
	ctx, stop := context.WithCancel(v.run)
	v.mu.stopping = stop
	v.mu.verify = Verify{State: "running", Began: v.o.Clock.Wall(), Size: v.dev.size.Load(), Rate: rate, From: node}
	v.mu.m.KeepDisputed(v.o.KeepDisputed)
	v.mu.m.Compare(node)
	v.wg.Go(func() {
		defer stop()
		err := v.compare(ctx, rate)
		v.mu.Lock()
		r := &v.mu.verify
		v.mu.stopping, r.Ended = nil, v.o.Clock.Wall()
		switch {
		case err == nil:
			r.State = "done"
		case ctx.Err() != nil:
			r.State = "stopped"
		default:
			r.State, r.Error = "failed", err.Error()
		}
		v.log.Info("replica verification finished", zap.String("state", r.State), zap.Int64("bytes", r.Done),
			zap.Int64("differed", r.Differ), zap.Int64("still", r.Open), zap.Error(err))
		v.mu.Unlock()
		notify(v.changed)
	})
	return nil
}

// StopVerify stops the verification and reports whether one was running.
func (v *Volume) StopVerify() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.stopping == nil {
		return false
	}
	v.mu.stopping()
	return true
}

// verifyRange makes the replicas of a range equal. If several replicas are damaged in different
// places, it splits the range, because each smaller range may still be intact on one of them.
func (v *Volume) verifyRange(ctx context.Context, off, n int64) (differ int64, err error) {
	differ, err = v.submit(core.Verify, nil, off, n, 0)
	for try := 0; n <= core.SumSize && errors.Is(err, core.ErrMedium) && try < 3; try++ {
		// The error may also mean that a replica has just been dropped, so retry.
		if err := v.o.Clock.Sleep(ctx, time.Second); err != nil {
			return 0, err
		}
		differ, err = v.submit(core.Verify, nil, off, n, 0)
	}
	if n <= core.SumSize || !errors.Is(err, core.ErrMedium) {
		if errors.Is(err, core.ErrMedium) {
			err = fmt.Errorf("range [%d,+%d) is unreadable on every replica: %w", off, n, err)
		}
		return differ, err
	}
	h := (n/2 + core.SumSize - 1) / core.SumSize * core.SumSize
	a, err := v.verifyRange(ctx, off, h)
	if err != nil {
		return a, err
	}
	b, err := v.verifyRange(ctx, off+h, n-h)
	return a + b, err
}

// verifyPiece is the number of bytes that a verification compares at a time.
const verifyPiece = 1 << 20

// compare verifies the volume piece by piece. Each piece is compared under the range lock, so that
// a concurrent write cannot appear as a difference.
func (v *Volume) compare(ctx context.Context, rate int64) error {
	var unread error
	began := v.o.Clock.Now()
	size := v.dev.Info().Size
	for off := int64(0); off < size; off += verifyPiece {
		n := min(verifyPiece, size-off)
		at := v.o.Clock.Now()
		differ, err := v.verifyRange(ctx, off, n)
		if errors.Is(err, core.ErrMedium) {
			unread = err // continue with the rest
		} else if err != nil {
			return err
		}
		v.mu.Lock()
		v.mu.verify.Done, v.mu.verify.Differ, v.mu.verify.Open = off+n, v.mu.verify.Differ+differ, v.mu.m.Differing()
		v.mu.Unlock()
		now := v.o.Clock.Now()
		wait := now.Sub(at) // leave half of the time for other I/O
		if rate > 0 {
			wait = time.Duration(float64(off+n)/float64(rate)*float64(time.Second)) - now.Sub(began)
		}
		if err := v.o.Clock.Sleep(ctx, wait); err != nil {
			return err
		}
	}
	return unread
}
