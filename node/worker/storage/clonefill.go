package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/clone"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	// maxFillSteps is the number of clones for which a node copies at the same time.
	maxFillSteps = 2
	// fillYield is the length of the pause after a step while hosts are active, in units of the step.
	fillYield = 4
	// fillInterval is how often the progress is reported and a failed attempt is repeated.
	fillInterval = time.Second
	// fillPatience is how long attempts must fail before that is reported. The source is briefly
	// unavailable whenever its node starts.
	fillPatience = 3 * time.Second
)

// cloneFiller makes one replica independent of its snapshot, and reports that to the leader.
type cloneFiller struct {
	w     *worker
	m     *localReplica
	layer *clone.Device // nil if the replica was complete when it was opened

	published, advanced env.Boot // the times of the last report and the last successful step
}

// ensureFiller starts the filler of a replica that needs one.
func (w *worker) ensureFiller(ctx context.Context, node string, m *localReplica, rec *fsmstorage.Volume) {
	if m == nil || rec.State != fsmstorage.Ready {
		return
	}
	layer := cloneOf(m.rep.Device())
	if (rec.IsFilling(node) || layer != nil && !layer.Independent()) && m.filling.CompareAndSwap(false, true) {
		f := &cloneFiller{w: w, m: m, layer: layer, advanced: w.clock.Now()}
		w.wg.Go(func() {
			f.run(ctx)
			m.filling.Store(false)
			f.publish(nil)
		})
	}
}

// run returns when the replica is closed, or when the record shows that it is independent.
func (f *cloneFiller) run(ctx context.Context) {
	for ctx.Err() == nil {
		var err error
		if f.layer != nil {
			err = f.layer.Fill(ctx, func(step func() error) error { return f.pace(ctx, step) })
			f.report(err)
		}
		s := f.w.stateOf(f.m.uuid)
		if s.rec == nil || s.local != f.m || err == nil && !s.rec.IsFilling(s.want.node) {
			return
		}
		if err == nil {
			_ = f.w.requestWithin(ctx, ipc.CloneFilled, ipc.VolumeRequest{UUID: f.m.uuid}) // the loop repeats it
		}
		_ = f.w.clock.Sleep(ctx, fillInterval)
	}
}

var errFillPaused = fmt.Errorf("%w: the disk is nearly full", block.ErrNoSpace)

// pace runs one step. It keeps its slot during the pause, so that many clones together do not take
// more from the hosts than a few.
func (f *cloneFiller) pace(ctx context.Context, step func() error) error {
	select {
	case f.w.fillSlots <- struct{}{}:
		defer func() { <-f.w.fillSlots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if f.w.spaceForClones() < maxFillSteps*clone.FillStep {
		return errFillPaused
	}
	began := f.w.clock.Now()
	if err := step(); err != nil {
		return err
	}
	if f.advanced = f.w.clock.Now(); f.advanced.Sub(f.published) >= fillInterval {
		f.report(nil)
	}
	if !f.layer.Independent() && (f.layer.TakeActivity() || f.w.reps.servingCommands()) {
		return f.w.clock.Sleep(ctx, min(fillYield*f.advanced.Sub(began), fillInterval))
	}
	return ctx.Err()
}

// servingCommands reports whether a host has a command in progress on any volume of this node.
func (s *replicas) servingCommands() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.list {
		if m.gate.in.Load() > 0 {
			return true
		}
	}
	return false
}

func (f *cloneFiller) report(err error) {
	r, old := ipc.CloneReport{Done: f.layer.Copied()}, f.m.cloneReport.Load()
	if f.published = f.w.clock.Now(); err != nil && f.published.Sub(f.advanced) >= fillPatience {
		r.Error, r.NoSpace = err.Error(), errors.Is(err, block.ErrNoSpace)
		if old == nil || old.Error == "" {
			f.w.log.Warn("a clone cannot copy its snapshot", zap.String("volume", f.m.uuid), zap.Error(err))
		}
	}
	if old == nil || *old != r { // reports are compared by their pointers
		f.publish(&r)
	}
}

func (f *cloneFiller) publish(r *ipc.CloneReport) {
	f.m.cloneReport.Store(r)
	f.w.checkVolume(f.m.uuid)
}
