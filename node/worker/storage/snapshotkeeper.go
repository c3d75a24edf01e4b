package storage

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// snapshotKeeper reconciles the snapshots of a local replica with the volume's record.
//
// A snapshot gets a label, which is a copy of its record, once the record lists this replica. The
// record then outlives the snapshot. A labeled snapshot without a record is therefore from a
// discarded cluster state and is recorded again, while one without a label is a leftover. The same
// applies if the record shows the snapshot as lost because it does not know this copy.
type snapshotKeeper struct {
	service  *snapshotService
	m        *localReplica
	kick     chan struct{}      // something has changed
	tick     chan struct{}      // the used space may have changed
	wokenFor *fsmstorage.Volume // guarded by snapshotService.mu

	taking, copying, rollingBack, scrubbing, measuring snapshotJob
	// changing is held during an import or a repair, because the layer allows only one at a time.
	changing sync.Mutex
	// layout is the result of measuring, or nil while the snapshots are within their quota.
	layout atomic.Pointer[snap.Layout]
	// imported holds the IDs of the snapshots that this keeper has started to copy and not labeled yet.
	imported  sync.Map
	lastError string
	labels    labelCache
	// settled holds the inputs of the last step if that step has left nothing to do, or else the zero value.
	settled keeperInputs
}

// keeperInputs is everything that a step of the keeper depends on while no job is running.
type keeperInputs struct {
	rec           *fsmstorage.Volume
	pinsVersion   uint64
	overAllowance bool
	local         snap.Status
}

func (a *keeperInputs) equal(b *keeperInputs) bool {
	return a.rec == b.rec && a.pinsVersion == b.pinsVersion && a.overAllowance == b.overAllowance &&
		a.local.Used == b.local.Used && a.local.Reclaiming == b.local.Reclaiming && slices.Equal(a.local.Snapshots, b.local.Snapshots)
}

// hasJob reports whether any job is running, whose progress must be reported.
func (k *snapshotKeeper) hasJob() bool {
	return slices.ContainsFunc([]*snapshotJob{&k.taking, &k.copying, &k.rollingBack, &k.scrubbing, &k.measuring},
		func(j *snapshotJob) bool { return j.cancel != nil })
}

func (k *snapshotKeeper) wake() {
	select {
	case k.kick <- struct{}{}:
	default:
	}
}

// run returns when the replica is closed or has no snapshots.
func (k *snapshotKeeper) run(ctx context.Context) {
	defer k.publish(nil)
	defer k.taking.stop()
	defer k.copying.stop()
	defer k.scrubbing.stop()
	defer k.measuring.stop()
	defer k.rollingBack.stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.kick:
			k.settled = keeperInputs{}
		case <-k.tick:
		}
		s := k.service.reps.stateOf(k.m.uuid)
		if s.rec == nil || s.local != k.m || !hasSnapshotWork(s.rec, k.m) {
			return
		}
		text := ""
		if err := k.step(ctx, s); err != nil && ctx.Err() == nil {
			if text = err.Error(); text != k.lastError {
				k.service.log.Warn("cannot update the snapshots of a replica", zap.String("volume", s.rec.Name), zap.Error(err))
			}
		}
		k.lastError = text
	}
}

func (k *snapshotKeeper) step(ctx context.Context, s volumeState) error {
	// Without a lease, the state may be outdated.
	if k.service.gate.State() != "serving" {
		return nil
	}
	k.runPrimaryJobs(ctx, s)
	if k.m.snapshots == nil {
		return nil
	}
	// In this order, a report shows a request as done only together with its findings.
	requests := k.m.scrubRequests.Load()
	scrub := k.m.snapshotScrub.Load()
	local, open := k.m.snapshots.Status()
	pins, pinsVersion := k.service.versionedPins(s.want)
	inputs := keeperInputs{s.rec, pinsVersion, s.want.storage.ExceedsAllowance(s.rec), local}
	if inputs.equal(&k.settled) && !k.hasJob() {
		return nil
	}
	k.settled = keeperInputs{}
	ranks := snapshotRanks(s.rec, pins)
	if inputs.overAllowance {
		evictFirst(s.rec, ranks)
	}
	k.m.snapshots.SetRanks(ranks)
	if !open || k.service.reps.stateOf(k.m.uuid).rec != s.rec {
		return nil // local may be ahead of the record, and the new record wakes the keeper
	}
	k.runCopyJob(ctx, s, pins, local)
	k.runScrubJob(ctx)
	k.runMeasureJob(ctx, s.rec.SnapshotLimit(), local)
	report := k.report(local)
	report.ScrubRequests, report.Scrubbing = requests, scrub != nil && !scrub.Stop
	report.ScrubComplete = scrub == nil && k.m.scrubComplete.Load()
	k.publish(report)

	news, err := k.reconcile(s.want.node, s.rec, pins, local.Snapshots)
	if len(news.Held)+len(news.Gone)+len(news.Found) > 0 {
		return errors.Join(err, k.service.requestWithin(ctx, ipc.SnapshotCopies, news))
	}
	if err == nil && !k.hasJob() {
		k.settled = inputs
	}
	return err
}

// runPrimaryJobs starts and stops the work that only the primary does.
func (k *snapshotKeeper) runPrimaryJobs(ctx context.Context, s volumeState) {
	primary := s.rec.Config.Primary == s.want.node
	creating := s.rec.CreatingSnapshot()
	switch {
	case creating == nil || len(creating.Group) > 0 && creating.Group[0] != k.m.uuid:
		k.taking.stop()
	case primary && k.m.rep.State().Role == core.Serving:
		k.taking.ensure(ctx, creating.ID, k.wake, func(ctx context.Context) error {
			return k.service.takeSnapshot(ctx, k.m.uuid, creating)
		})
	}
	if r := s.rec.Rollback; r == nil || r.Paused || creating != nil || !primary {
		k.rollingBack.stop()
	} else {
		k.rollingBack.ensure(ctx, r.Undo, k.wake, func(ctx context.Context) error { return k.rollBack(ctx, r) })
	}
}

// runMeasureJob keeps the layout up to date while the leader needs it to enforce the quota.
func (k *snapshotKeeper) runMeasureJob(ctx context.Context, quota int64, local snap.Status) {
	if quota == fsmstorage.NoSnapshotQuota || local.Used <= quota || local.Reclaiming {
		k.measuring.stop()
		k.layout.Store(nil)
		return
	}
	k.measuring.ensure(ctx, 0, k.wake, func(ctx context.Context) error {
		for ctx.Err() == nil {
			k.layout.Store(new(k.m.snapshots.Layout(ctx)))
			k.wake()
			_ = k.service.clock.Sleep(ctx, snapshotInterval) // the loop checks the context
		}
		return nil
	})
}

// reconcile removes and labels the local snapshots, and returns what the record does not show yet.
func (k *snapshotKeeper) reconcile(node string, rec *fsmstorage.Volume, pins fsmstorage.Pins,
	local []snap.Snapshot) (news fsmstorage.SnapshotCopies, err error) {
	layer := k.m.snapshots
	news = fsmstorage.SnapshotCopies{UUID: k.m.uuid, Node: node, Gone: map[uint64]string{}}
	k.labels.keepOnly(local)
	for _, l := range local {
		label, readable := k.labels.decode(l)
		s, labeled := rec.Snapshot(l.ID), l.Label != "" && !isProvisional(&label)
		_, imported := k.imported.Load(l.ID)
		switch {
		case isUnrecorded(l, &label, rec, node):
			if readable {
				news.Found = append(news.Found, label)
			}
		case s != nil && s.State == fsmstorage.SnapshotCreating:
		case s == nil || !pins.Keeps(rec, s) || l.Pending:
			err = errors.Join(err, layer.Remove(l.ID))
		case s.On(node) && l.Label != k.labels.encode(s):
			k.imported.Delete(l.ID)
			err = errors.Join(err, layer.SetLabel(l.ID, k.labels.encode(s)))
		case s.On(node) && l.Differs && len(s.Nodes) == 1: // the other version was removed
			err = errors.Join(err, layer.SetDiffers(l.ID, false))
		case s.On(node):
		case imported || labeled && s.Lost[node] == "":
			news.Held = append(news.Held, l.ID)
		default: // an abandoned attempt has cut it, or it has reappeared after it was given up
			err = errors.Join(err, layer.Remove(l.ID))
		}
	}
	for i := range rec.Snapshots {
		if s := &rec.Snapshots[i]; s.On(node) && !hasSnapshot(local, s.ID) {
			news.Gone[s.ID] = layer.WhyLost(s.ID)
		}
	}
	return news, err
}

// isProvisional reports whether commitSnapshot has written the label, and not the keeper.
func isProvisional(label *fsmstorage.Snapshot) bool {
	return label.State == fsmstorage.SnapshotCreating
}

// isUnrecorded reports whether a discarded history may have acknowledged a snapshot of the replica on
// node, and the record does not know that copy.
func isUnrecorded(l snap.Snapshot, label *fsmstorage.Snapshot, rec *fsmstorage.Volume, node string) bool {
	s := rec.Snapshot(l.ID)
	if isProvisional(label) {
		return s == nil && l.ID > rec.LastSnapshot
	}
	return l.Label != "" && (s == nil || s.RevivedBy(node) && !l.Pending)
}

func hasSnapshot(local []snap.Snapshot, id uint64) bool {
	return slices.ContainsFunc(local, func(l snap.Snapshot) bool { return l.ID == id })
}

func (k *snapshotKeeper) report(local snap.Status) *ipc.SnapshotReport {
	r := &ipc.SnapshotReport{Used: local.Used, Reclaiming: local.Reclaiming, Copy: k.copying.progress(),
		Rollback: k.rollingBack.progress()}
	if l := k.layout.Load(); l != nil {
		r.Layout = *l
	}
	for _, l := range local.Snapshots {
		r.List = append(r.List, ipc.SnapshotCopy{ID: l.ID, Used: l.Used, Damaged: l.Damaged, Differs: l.Differs, Repaired: l.Repaired})
	}
	return r
}

// publish passes a report to the worker's loop. Reports are compared by their pointers, so an equal
// report is dropped.
func (k *snapshotKeeper) publish(r *ipc.SnapshotReport) {
	if !reflect.DeepEqual(r, k.m.snapshotReport.Load()) {
		k.m.snapshotReport.Store(r)
		k.service.checkVolume(k.m.uuid)
	}
}
