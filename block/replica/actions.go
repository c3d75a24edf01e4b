package replica

import (
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/latency"
)

// This file chooses the goroutine in which an action runs on the backing store. A short action is
// fastest in the goroutine that caused it, which is usually the reader of a host's connection or of a
// stream. If the store then hangs, another goroutine takes over reading.

// lagLimit is the latency from which an action may have a long queue behind it. The average rises too
// slowly to show that.
const lagLimit = 2 * time.Millisecond

// storeLatency is the recent latency of one kind of action on the backing store.
type storeLatency struct {
	mean   latency.Wait
	lagged atomic.Bool // the last action took at least lagLimit
}

func (l *storeLatency) observe(took time.Duration, bytes int64) {
	l.mean.Observe(int64(took), bytes)
	l.lagged.Store(took >= lagLimit)
}

// within reports whether the next action will probably take no longer than limit.
func (l *storeLatency) within(limit time.Duration) bool {
	return l.mean.Load() <= limit && !l.lagged.Load()
}

func isShortWrite(a *core.Action) bool { return a.Kind == core.Write && a.Len <= joined }

func isSync(a *core.Action) bool { return a.Kind == core.Flush || a.Flags&core.FUA != 0 }

// latencyOf returns the latency that applies to a write or a flush.
func (v *Volume) latencyOf(a *core.Action) *storeLatency {
	if isSync(a) {
		return &v.syncs
	}
	return &v.writes
}

// runsAlone reports whether a single action should run in the calling goroutine.
func (v *Volume) runsAlone(a *core.Action) bool {
	switch {
	case a.Kind != core.Flush && !isShortWrite(a), v.landed.under.Load() > 0:
		return false
	case isSync(a):
		return v.syncs.within(latency.QuickSync)
	}
	return v.writes.within(latency.Short)
}

// runActionChain runs actions on the backing store, and any that their completion triggers. Short
// writes and flushes run in this goroutine if that is fastest, and everything else runs asynchronously.
func (v *Volume) runActionChain(as []core.Action) {
	if len(as) == 0 {
		return
	}
	if len(as) > 1 || !v.runsAlone(&as[0]) {
		as = v.startOthers(as)
	}
	if len(as) > 0 {
		v.perform(as)
		v.pump(nil)
		v.release()
	}
}

// startOthers starts actions asynchronously, and returns the writes that are faster one after another.
func (v *Volume) startOthers(as []core.Action) []core.Action {
	if v.dev.StartsReads() {
		as = v.startAsync(as)
	}
	here := as[:0]
	for _, a := range as {
		if isShortWrite(&a) && !isSync(&a) && v.writes.within(latency.Quick) {
			here = append(here, a)
		} else {
			go v.act(a)
		}
	}
	return here
}

// act runs an action on the backing store, and then any actions that its completion triggers.
func (v *Volume) act(a core.Action) {
	own := []core.Action{a}
	for len(own) > 0 {
		v.perform(own)
		own = v.pump(own[:0])
		v.release()
	}
}

// perform runs actions on the backing store and reports their results to core. It returns with mu
// held.
func (v *Volume) perform(as []core.Action) {
	var few [16]core.Result
	rs := few[:0]
	for i := range as {
		begin := time.Now()
		rs = append(rs, v.do(&as[i]))
		took := time.Since(begin)
		rs[i].Took = took
		if as[i].Kind == core.Write || as[i].Kind == core.Flush {
			v.latencyOf(&as[i]).observe(took, as[i].Len)
		}
		if took > latency.Short { // the store is slow, so run the rest in parallel
			for _, a := range as[i+1:] {
				go v.act(a)
			}
			as = as[:i+1]
			break
		}
	}
	v.mu.Lock()
	for i := range as {
		v.actionDone(&as[i], rs[i])
	}
}

// actionDone reports a completed action to core. The caller holds mu. As in begin, the time of the
// last event is sufficient.
func (v *Volume) actionDone(a *core.Action, r core.Result) {
	if a.Kind == core.Write && len(v.mu.bufs) > 0 {
		if b, ok := v.mu.bufs[&a.Data[0]]; ok {
			delete(v.mu.bufs, &a.Data[0])
			b.b.Free()
		}
	}
	if v.mu.secondary && (a.Kind == core.Write || a.Kind == core.Flush) {
		v.o.Budget.Observe(r.Took)
	}
	v.workDone()
	v.mu.m.Done(a.ID, r, 0)
}
