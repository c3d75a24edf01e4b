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
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	// fillHeadroom is the free space that a step needs, because the budget may run two steps at a time.
	fillHeadroom = 2 * clone.FillStep
	// fillInterval is how often the progress is reported and a failed attempt is repeated.
	fillInterval = time.Second
	// fillPatience is how long attempts must fail before that is reported. The source is briefly
	// unavailable whenever its node starts.
	fillPatience = 3 * time.Second
)

// cloneFiller makes one replica independent of its snapshot, and reports that to the leader.
type cloneFiller struct {
	service *cloneService
	m       *localReplica
	layer   *clone.Device // nil if the replica was complete when it was opened

	published, advanced env.Boot // the times of the last report and the last successful step
}

// cloneService opens the clone layers of the local replicas, and fills the replicas from their sources.
type cloneService struct {
	*process
	reps      *replicas
	snapshots *snapshotService
	budget    *budget.Budget
}

// ensureFiller starts the filler of a replica that needs one.
func (cs *cloneService) ensureFiller(ctx context.Context, node string, m *localReplica, rec *fsmstorage.Volume) {
	if m == nil || rec.State != fsmstorage.Ready {
		return
	}
	layer := cloneOf(m.rep.Device())
	if (rec.IsFilling(node) || layer != nil && !layer.Independent()) && m.filling.CompareAndSwap(false, true) {
		f := &cloneFiller{service: cs, m: m, layer: layer, advanced: cs.clock.Now()}
		cs.wg.Go(func() {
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
		s := f.service.reps.stateOf(f.m.uuid)
		if s.rec == nil || s.local != f.m || err == nil && !s.rec.IsFilling(s.want.node) {
			return
		}
		if err == nil {
			_ = f.service.requestWithin(ctx, ipc.CloneFilled, ipc.VolumeRequest{UUID: f.m.uuid}) // the loop repeats it
		}
		_ = f.service.clock.Sleep(ctx, fillInterval)
	}
}

var errFillPaused = fmt.Errorf("%w: the disk is nearly full", block.ErrNoSpace)

// pace runs one step within the node's budget.
func (f *cloneFiller) pace(ctx context.Context, step func() error) error {
	err := f.service.budget.Step(ctx, clone.FillStep, func() error {
		if f.service.snapshots.spaceForClones() < fillHeadroom {
			return errFillPaused
		}
		return step()
	})
	if err != nil {
		return err
	}
	if f.advanced = f.service.clock.Now(); f.advanced.Sub(f.published) >= fillInterval {
		f.report(nil)
	}
	return ctx.Err()
}

func (f *cloneFiller) report(err error) {
	r, old := ipc.CloneReport{Done: f.layer.Copied()}, f.m.cloneReport.Load()
	if f.published = f.service.clock.Now(); err != nil && f.published.Sub(f.advanced) >= fillPatience {
		r.Error, r.NoSpace = err.Error(), errors.Is(err, block.ErrNoSpace)
		if old == nil || old.Error == "" {
			f.service.log.Warn("a clone cannot copy its snapshot", zap.String("volume", f.m.uuid), zap.Error(err))
		}
	}
	if old == nil || *old != r { // reports are compared by their pointers
		f.publish(&r)
	}
}

func (f *cloneFiller) publish(r *ipc.CloneReport) {
	f.m.cloneReport.Store(r)
	f.service.checkVolume(f.m.uuid)
}
