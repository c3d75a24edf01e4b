package storage

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

const (
	// loadReportInterval is how often the primary records the progress of a load.
	loadReportInterval = 5 * time.Second
	// loadPermitWait is how long a write waits until a new primary serves the volume.
	loadPermitWait = 2 * time.Second
	// loadHole is the smallest run of zeroes that a load leaves unallocated.
	loadHole = 64 << 10
)

// registerLoadRoutes adds the routes of snapdata.Client.Load. Only a write from this node is
// forwarded, so that workers with different records cannot pass it back and forth.
func (ss *snapshotService) registerLoadRoutes(local, peers *http.ServeMux) {
	handler := func(forward bool) func(context.Context, snapdata.LoadWrite) (block.Info, error) {
		return func(ctx context.Context, q snapdata.LoadWrite) (block.Info, error) {
			s, err := ss.fillingVolume(ctx, q.Volume)
			switch {
			case err != nil:
				return block.Info{}, err
			case s.rec.Config.Primary == s.want.node && s.local != nil:
				return ss.writeLoad(ctx, s.local, q)
			case s.rec.Config.Primary != s.want.node && forward:
				return ss.forwardLoad(ctx, s, q)
			}
			return block.Info{}, errNotWithheld
		}
	}
	snapdata.RegisterLoad(local, handler(true))
	snapdata.RegisterLoad(peers, handler(false))
}

// fillingVolume returns the state of a volume that accepts the writes of a load.
func (ss *snapshotService) fillingVolume(ctx context.Context, uuid string) (volumeState, error) {
	s := ss.reps.stateOf(uuid)
	if s.rec == nil || s.rec.State == fsmstorage.Creating { // the writer may know a newer state
		if s.want == nil || ss.reps.readRecord(ctx) != nil {
			return s, fmt.Errorf("%w: the storage worker does not have the current cluster state", block.ErrUnreachable)
		}
		s = ss.reps.stateOf(uuid)
	}
	switch {
	case s.rec == nil:
		return s, fmt.Errorf("%w: it was deleted", snapdata.ErrNotLoading)
	case s.rec.State == fsmstorage.Creating:
		return s, fmt.Errorf("%w: the volume is still being created", block.ErrUnreachable)
	}
	if err := s.rec.CheckFilling(); err != nil {
		return s, fmt.Errorf("%w: %w", snapdata.ErrNotLoading, err)
	}
	return s, nil
}

// forwardLoad sends a write to the primary. It gives up when another node takes over, because a
// primary that hangs never responds.
func (ss *snapshotService) forwardLoad(ctx context.Context, s volumeState, q snapdata.LoadWrite) (block.Info, error) {
	primary, watched := s.rec.Config.Primary, make(chan struct{})
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer close(watched)
		defer cancel()
		for ; ctx.Err() == nil && s.rec != nil && s.rec.Config.Primary == primary; s = ss.reps.stateOf(q.Volume) {
			select {
			case <-s.changed:
			case <-ctx.Done():
			}
		}
	}()
	info, err := ss.snapshotPeer(primary).WriteLoad(ctx, q)
	cancel()
	<-watched
	if err != nil {
		err = fmt.Errorf("write to the primary %s: %w", primary, err)
	}
	return info, err
}

// writeLoad executes a write on the primary. The write and its flush use one permit, and therefore
// one lease, so a failover between them is an error.
func (ss *snapshotService) writeLoad(ctx context.Context, m *localReplica, q snapdata.LoadWrite) (block.Info, error) {
	waiting, cancel := context.WithTimeout(ctx, loadPermitWait)
	defer cancel()
	d, err := ss.openWithheld(waiting, m, 0)
	if err != nil {
		return block.Info{}, err
	}
	n := int64(len(q.Data))
	inFlight := ss.loading.Add(n)
	defer ss.loading.Add(-n)
	if f := fileOf(m.rep.Device()); n > 0 && ss.spaceForClones() < inFlight && f != nil && f.Allocates(q.Off, n) {
		ss.reportLoad(ctx, m, 0) // a load that waits for space is not abandoned
		return block.Info{}, errFillPaused
	}
	switch err := writeDurably(ctx, d, q); {
	case err == nil:
		ss.reportLoad(ctx, m, q.Off+q.Len)
		return d.Info(), nil
	case ctx.Err() != nil, errors.Is(err, block.ErrClosed), m.rep.Valid(d.permit.lease, ss.clock.Now()) != nil:
		return block.Info{}, fmt.Errorf("%w: %w", errNotWithheld, err)
	default:
		return block.Info{}, err
	}
}

func writeDurably(ctx context.Context, d block.Device, q snapdata.LoadWrite) error {
	err := d.Info().Check(q.Off, q.Len)
	if err != nil || q.Len == 0 {
		return err
	}
	if len(q.Data) == 0 {
		err = d.WriteZeroes(ctx, q.Off, q.Len, block.MayUnmap)
	}
	for run := range sparse.Runs(q.Data, loadHole) {
		if run.Zero {
			err = d.WriteZeroes(ctx, q.Off+run.Off, int64(len(run.Data)), block.MayUnmap)
		} else {
			err = d.WriteAt(ctx, run.Data, q.Off+run.Off, 0)
		}
		if err != nil {
			break
		}
	}
	if err != nil {
		return err
	}
	return d.Flush(ctx)
}

// reportLoad records the progress of a load if a report is due. A load continues without quorum, so
// a failure is harmless.
func (ss *snapshotService) reportLoad(ctx context.Context, m *localReplica, position int64) {
	now, due := ss.clock.Now(), m.loadReportDue.Load()
	if int64(now) < due || !m.loadReportDue.CompareAndSwap(due, int64(now.Add(loadReportInterval))) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := ss.link.Request(ctx, ipc.LoadProgress, ipc.VolumeRequest{UUID: m.uuid, Size: position}); err != nil {
		ss.log.Debug("cannot record the progress of a load", zap.String("volume", m.uuid), zap.Error(err))
	}
}

// loadDrained reports whether a load is sealed and its last write has returned. The caller has
// passed rec to setRole, so no further write can start.
func (v *volume) loadDrained(rec *fsmstorage.Volume) bool {
	if rec.Loading == nil || rec.Loading.State != fsmstorage.LoadSealed || rec.State != fsmstorage.Ready || !v.serving {
		return false
	}
	x := &v.member.withholding
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.calls == 0
}
