package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// completions collects the reads and writes that the backing store has completed but that have not
// been reported to core. Requests that complete together are reported as one event.
type completions struct {
	under atomic.Int64 // requests in flight
	sync.Mutex
	ls []*asyncAction
}

// asyncAction is a read or write from core that was submitted to the backing store asynchronously.
type asyncAction struct {
	v     *Volume
	a     core.Action
	r     core.Result
	begin time.Time
	lone  bool // it is a write that had the backing store to itself
}

// startAsync starts reads and writes on a backing store that supports asynchronous I/O, and returns
// the remaining actions. These are other kinds of action, and reads with AsItIs or without a buffer. A
// lone write is timed, because otherwise a store that was slow once would be considered slow permanently.
func (v *Volume) startAsync(as []core.Action) []core.Action {
	lone := len(as) == 1 && isShortWrite(&as[0]) && v.landed.under.Load() == 0
	begin, rest := time.Now(), as[:0]
	for _, a := range as {
		switch {
		case a.Kind == core.Write:
			v.landed.under.Add(1)
			v.dev.starter.StartWrite(a.Data, a.Off, block.Flags(a.Flags), &asyncAction{v: v, a: a, begin: begin, lone: lone})
		case a.Kind == core.Read && a.Data != nil && a.Flags&core.AsItIs == 0:
			v.landed.under.Add(1)
			v.dev.starter.StartRead(a.Data, a.Off, &asyncAction{v: v, a: a, begin: begin})
		default:
			rest = append(rest, a)
		}
	}
	v.dev.starter.Push()
	return rest
}

// Ended implements block.Ender.
func (l *asyncAction) Ended(err error, _ env.Boot) {
	d := &l.v.landed
	d.under.Add(-1)
	l.r.Took = time.Since(l.begin)
	if l.lone {
		l.v.latencyOf(&l.a).observe(l.r.Took, l.a.Len)
	}
	l.r.Err = withCoreError(err)
	d.Lock()
	d.ls = append(d.ls, l)
	d.Unlock()
}

// Told implements block.Ender. Its caller also completes the commands of direct mode, for which a mode
// change waits with mu held. Told therefore reports to core itself only if mu is free and no such
// command can exist, and starts a goroutine otherwise.
func (l *asyncAction) Told() {
	d := &l.v.landed
	d.Lock()
	ls := d.ls
	d.ls = nil
	d.Unlock()
	if len(ls) == 0 { // an earlier call has handled the whole batch
		return
	}
	v := l.v
	if v.mu.TryLock() {
		if !v.dev.direct.Load() {
			v.reportCompletions(ls)
			return
		}
		v.mu.Unlock()
	}
	go func() {
		v.mu.Lock()
		v.reportCompletions(ls)
	}()
}

// reportCompletions reports completed requests to core. The caller holds mu, which is then unlocked.
func (v *Volume) reportCompletions(ls []*asyncAction) {
	for _, x := range ls {
		v.actionDone(&x.a, x.r)
	}
	v.pump(nil)
	v.release()
}
