package replica

import (
	"sync/atomic"

	"go.uber.org/zap"
)

// writeLoss tracks whether hosts must be notified that acknowledged writes may be missing (SAFETY §1.53).
type writeLoss struct {
	current atomic.Bool // see LostWrites
	// marked mirrors the mark in the metadata, which carries the loss of a sole replica across further
	// restarts until a host has returned and flushed.
	marked atomic.Bool
	// suspect is set if the replica was opened with an activity log whose writes may be missing. served is
	// set once a term has begun. Volume.mu guards both.
	suspect, served bool
}

// LostWrites reports whether a power loss or a failed flush before Open may have taken writes that no
// flush had covered from every in-sync replica. Unlike State.PowerLost, it is false if the volume was
// idle and flushed.
func (v *Volume) LostWrites() bool { return v.loss.current.Load() }

// detectLoss evaluates the metadata during Open.
func (v *Volume) detectLoss() {
	v.loss.suspect = v.mu.m.State().Suspect
	lost := v.meta.Lost()
	if v.mu.lost && v.meta.Cached() {
		lost = true
		v.saveLossMark(true)
		v.saveCacheMark(false) // the cache is empty now
	}
	v.loss.marked.Store(lost)
	if lost && len(v.o.Config.Members()) == 1 {
		v.mu.lost = true
		v.loss.current.Store(true)
	}
}

// beginTerm updates the loss when the replica starts to serve. A later term of a replicated volume ends
// the loss, because its hosts may have started on another primary in between. The caller can carry the loss
// across terms with core.CAS.LostWrites.
func (l *writeLoss) beginTerm(powerLost, replicated bool) {
	switch {
	case powerLost && l.suspect:
		l.current.Store(true)
	case l.served && replicated:
		l.current.Store(false)
	}
	l.suspect, l.served = false, true
}

func (v *Volume) clearLossMark() {
	if v.loss.marked.CompareAndSwap(true, false) {
		v.saveLossMark(false)
	}
}

// saveLossMark only logs an error, like saveCacheMark.
func (v *Volume) saveLossMark(set bool) {
	v.metaWrites.Lock()
	defer v.metaWrites.Unlock()
	if err := v.meta.SetLost(set); err != nil {
		v.log.Error("cannot record whether unflushed writes were lost", zap.Error(err))
	}
}
