package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// A scrub or verification of a volume also makes every replica read its undo logs. The keeper then
// reports and repairs the damage like any that a read has found. A verification then compares the
// snapshots (snapshotcompare.go).

const (
	// scrubPath is the route of an ipc.Scrub between storage workers.
	scrubPath = "/scrub"
	// defaultSnapshotScrubRate applies if the request has no rate, in bytes per second.
	defaultSnapshotScrubRate = 50 << 20
)

// scrubSnapshots passes a request to all replicas of a volume that has snapshots. It does not block.
func (ss *snapshotService) scrubSnapshots(ctx context.Context, q ipc.Scrub) {
	s := ss.reps.stateOf(q.UUID)
	if s.rec == nil || len(s.rec.Snapshots) == 0 || q.Accept != "" {
		return
	}
	ss.queueSnapshotScrub(q)
	for _, node := range s.rec.Config.ISR {
		if node == s.want.node {
			continue
		}
		ss.wg.Go(func() {
			body, err := json.Marshal(q)
			if err == nil {
				err = ss.snapshotPeer(node).Do(ctx, http.MethodPost, scrubPath, body, nil)
			}
			if err != nil {
				ss.log.Warn("cannot request the scrub of a replica's snapshots", zap.String("volume", s.rec.Name),
					zap.String("node", node), zap.Error(err))
			}
		})
	}
}

func (ss *snapshotService) handleSnapshotScrub(rw http.ResponseWriter, r *http.Request) {
	var q ipc.Scrub
	err := json.NewDecoder(http.MaxBytesReader(rw, r.Body, 4096)).Decode(&q)
	if err == nil {
		ss.queueSnapshotScrub(q)
	}
	snapdata.Respond(rw, nil, err)
}

func (ss *snapshotService) queueSnapshotScrub(q ipc.Scrub) {
	m := ss.reps.stateOf(q.UUID).local
	// A pass that continues must repeat only what a restart of this worker has forgotten.
	if m != nil && (q.Resume == nil || m.scrubRequests.Load() == 0) {
		m.snapshotScrub.Store(&q)
		m.scrubRequests.Add(1)
		ss.wakeKeeper(q.UUID)
	}
}

// runScrubJob starts and stops the scrub of the local snapshots.
func (k *snapshotKeeper) runScrubJob(ctx context.Context) {
	if q := k.m.snapshotScrub.Load(); q == nil || q.Stop {
		k.scrubbing.stop()
		return
	}
	k.scrubbing.ensure(ctx, 0, k.wake, func(ctx context.Context) error {
		q := k.m.snapshotScrub.Load()
		if q == nil || q.Stop {
			return nil
		}
		defer k.m.snapshotScrub.CompareAndSwap(q, nil) // a later request gets its own pass
		limit := rate.NewLimiter(rate.Limit(cmp.Or(q.Rate, defaultSnapshotScrubRate)), 1<<20)
		endStep := func() {}
		defer func() { endStep() }()
		pace := func(n int) (err error) { // a step lasts from one read to the next
			endStep()
			endStep = func() {}
			if err = limit.WaitN(ctx, n); err == nil {
				endStep, err = k.service.budget.Acquire(ctx, int64(n))
			}
			return err
		}
		local, complete := k.m.snapshots.Status()
		for _, l := range local.Snapshots {
			r, err := k.m.snapshots.Reader(l.ID)
			if err == nil {
				err = r.Scrub(ctx, pace)
			}
			if err != nil && ctx.Err() == nil && !errors.Is(err, snap.ErrNotFound) {
				complete = false
				k.service.log.Warn("cannot scrub a snapshot", zap.String("uuid", k.m.uuid), zap.Uint64("snapshot", l.ID), zap.Error(err))
			}
		}
		if q.Compares() && !k.compareSnapshots(ctx, local.Snapshots, q.From, pace) {
			complete = false
		}
		k.m.scrubComplete.Store(complete && ctx.Err() == nil)
		return nil
	})
}
