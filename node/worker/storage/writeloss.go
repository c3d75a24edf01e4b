package storage

import (
	"context"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// lossRetention is how long one primary must serve before the record forgets a write loss. Hosts with
// unflushed writes have returned by then, and a host that gets the disk later should see no error.
const lossRetention = 15 * time.Minute

// writeLoss connects the write loss in a volume's record with the target (SAFETY §1.53). A term that
// begins with a loss reports it until that term ends.
type writeLoss struct {
	hosts target.WriteLoss
	epoch uint64 // of the recorded loss that hosts belongs to
	// unreported is set if the term began before any host had been settled.
	unreported bool

	// member and lease identify the term, which started at began.
	member *localReplica
	lease  uint64
	began  env.Boot

	sending atomic.Bool
	// accepted is the last request that the leader has applied. The record shows it only later.
	accepted atomic.Pointer[ipc.VolumeRequest]
}

// trackWriteLoss passes a loss to the target when a term begins, and has the settled hosts recorded.
func (w *worker) trackWriteLoss(ctx context.Context, v *volume, rec *fsmstorage.Volume) {
	l := &v.loss
	if l.member != v.member {
		l.member = nil // frees the closed replica
	}
	if v.serving && (l.member != v.member || l.lease != v.lease) {
		l.member, l.lease, l.began = v.member, v.lease, w.round.now
		l.beginTerm(rec.WriteLoss, v.member.rep.LostWrites())
	} else if rec.WriteLoss != nil && rec.WriteLoss.Epoch == l.epoch {
		l.hosts.Begin(rec.WriteLoss.Settled) // the previous primary's report may arrive late
	}
	q, due := l.request(rec, v.serving, w.round.now)
	if !due || l.sending.Swap(true) {
		return
	}
	w.wg.Go(func() {
		if _, err := w.link.Request(ctx, ipc.VolumeSettled, q); err == nil {
			l.accepted.Store(new(q))
		} else if ctx.Err() == nil {
			w.log.Debug("cannot record the hosts that know of lost writes", zap.String("volume", v.uuid), zap.Error(err))
			_ = w.clock.Sleep(ctx, retryStore)
		}
		l.sending.Store(false)
		w.checkVolume(v.uuid)
	})
}

// beginTerm takes the loss from the record. local is the replica's own knowledge, which is all that
// exists for a sole replica.
func (l *writeLoss) beginTerm(recorded *fsmstorage.WriteLoss, local bool) {
	l.unreported = recorded != nil && len(recorded.Settled) == 0
	switch {
	case recorded != nil:
		if l.epoch != recorded.Epoch {
			l.epoch = recorded.Epoch
			l.hosts.End()
		}
		l.hosts.Begin(recorded.Settled)
	case local:
		l.hosts.Begin(nil)
	default:
		l.hosts.End()
	}
}

// request returns the ipc.VolumeSettled request that brings the record up to date, if one is due.
func (l *writeLoss) request(rec *fsmstorage.Volume, serving bool, now env.Boot) (q ipc.VolumeRequest, due bool) {
	if rec.WriteLoss == nil || rec.WriteLoss.Epoch != l.epoch {
		return q, false
	}
	q = ipc.VolumeRequest{UUID: rec.Config.UUID, Epoch: l.epoch, End: serving && now.Sub(l.began) >= lossRetention}
	q.Settled = slices.DeleteFunc(l.hosts.Settled(), func(name string) bool {
		return slices.Contains(rec.WriteLoss.Settled, name)
	})
	return q, (len(q.Settled) > 0 || q.End) && !reflect.DeepEqual(new(q), l.accepted.Load())
}
