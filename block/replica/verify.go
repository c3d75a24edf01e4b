package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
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
	return v.ContinueVerify(Verify{Began: v.o.Clock.Wall(), Rate: rate, From: node})
}

// ContinueVerify is like VerifyFrom, but continues a verification that any primary has begun. It keeps the start
// time, the options and the findings of earlier, and skips the bytes that are done.
func (v *Volume) ContinueVerify(earlier Verify) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	node := earlier.From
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
	v.mu.verify = Verify{State: "running", Began: earlier.Began, Done: earlier.Done, Size: v.dev.size.Load(),
		Differ: earlier.Differ, Open: earlier.Open, Rate: earlier.Rate, From: node, Error: earlier.Error}
	c := &comparer{v: v, start: v.mu.verify, resumable: v.o.ClusterFormat() >= clusterformat.VerificationProgress}
	v.mu.m.KeepDisputed(v.o.KeepDisputed)
	v.mu.m.Compare(node)
	v.wg.Go(func() {
		defer stop()
		err := c.run(ctx)
		v.mu.Lock()
		r := &v.mu.verify
		v.mu.stopping, r.Ended = nil, v.o.Clock.Wall()
		switch {
		case err == nil && r.Error == "":
			r.State = "done"
		case err == nil: // some range was unreadable
			r.State = "failed"
		case c.resumable && (v.mu.closing || errors.Is(err, block.ErrFenced) || errors.Is(err, errReplicaLeft)):
			r.State, r.Interrupted = "failed", true // Error keeps any unreadable range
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

// verifyPiece is the number of bytes that a verification compares at a time.
const verifyPiece = budget.Piece

var errReplicaLeft = errors.New("a replica has fallen out of sync")

// comparer runs one verification. Each piece is compared under the range lock, so that a concurrent write
// cannot appear as a difference.
type comparer struct {
	v     *Volume
	start Verify
	// resumable is set if the cluster continues an interrupted verification. The verification then ends when a
	// replica leaves, instead of passing over that replica.
	resumable bool

	replicas int // the most replicas that any piece has had; guarded by Volume.mu
}

func (c *comparer) run(ctx context.Context) error {
	v := c.v
	walk := budget.Walk{Budget: v.o.Budget, Clock: v.o.Clock, From: c.start.Done, Size: c.start.Size, Rate: c.start.Rate,
		Hole: c.commonHole, Check: c.check, Advance: func(done int64) {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.mu.verify.Done = done
		}}
	return walk.Run(ctx)
}

// commonHole returns how many bytes at the start of a range are unallocated on all in-sync replicas. It asks
// the other replicas only about a range that is a hole here.
func (c *comparer) commonHole(ctx context.Context, off, n int64) (int64, error) {
	local, err := holes(ctx, c.v.o.Store, off, n)
	if err != nil || len(local) == 0 || local[0].Off != off || local[0].Len < min(n, verifyPiece) {
		return 0, nil //nolint:nilerr // the comparison reports the error, if it matters
	}
	found, err := c.submit(core.Holes, off, local[0].Len)
	return found.hole, err
}

// submit runs an operation on all in-sync replicas, and records its findings.
func (c *comparer) submit(k core.Kind, off, n int64) (finding, error) {
	v := c.v
	v.mu.Lock()
	expected := c.replicas
	v.mu.Unlock()
	found, err := v.submit(k, nil, off, n, 0)
	v.mu.Lock()
	defer v.mu.Unlock()
	c.replicas = max(c.replicas, found.replicas)
	v.mu.verify.Differ, v.mu.verify.Open = v.mu.verify.Differ+found.differ, c.start.Open+v.mu.m.Differing()
	if err == nil && c.resumable && found.replicas < expected {
		err = errReplicaLeft
	}
	return found, err
}

// compare makes the replicas of a range equal. If several replicas are damaged in different places, it splits
// the range, because each smaller range may still be intact on one of them.
func (c *comparer) compare(ctx context.Context, off, n int64) error {
	_, err := c.submit(core.Verify, off, n)
	for try := 0; n <= core.SumSize && errors.Is(err, core.ErrMedium) && try < 3; try++ {
		// The error may also mean that a replica has just been dropped, so retry.
		if err := c.v.o.Clock.Sleep(ctx, time.Second); err != nil {
			return err
		}
		_, err = c.submit(core.Verify, off, n)
	}
	switch {
	case !errors.Is(err, core.ErrMedium):
		return err
	case n <= core.SumSize:
		return fmt.Errorf("range [%d,+%d) is unreadable on every replica: %w", off, n, err)
	}
	h := (n/2 + core.SumSize - 1) / core.SumSize * core.SumSize
	if err := c.compare(ctx, off, h); err != nil {
		return err
	}
	return c.compare(ctx, off+h, n-h)
}

// check compares one piece. The verification continues after a piece that no replica can read.
func (c *comparer) check(ctx context.Context, off, n int64) error {
	err := c.compare(ctx, off, n)
	if !errors.Is(err, core.ErrMedium) {
		return err
	}
	c.v.mu.Lock()
	defer c.v.mu.Unlock()
	c.v.mu.verify.Error = err.Error()
	return nil
}
