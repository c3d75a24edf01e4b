package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/latency"
)

// landed are reads and writes that the store has ended and core has not heard of. Those that end together
// are one event for it.
type landed struct {
	under atomic.Int64 // under way
	sync.Mutex
	ls []*launched
}

// launched is a read or a write of core's that the store was given to start.
type launched struct {
	v     *Volume
	a     core.Action
	r     core.Result
	begin time.Time // of a write that came alone; zero: it is not timed
}

// launch starts reads and writes on a store that can do many at once, and returns what it leaves: what
// is neither, what is read as it is, and a write that comes alone and is sooner done than started. One that
// is started all the same is timed, or a store that was slow once would be taken for slow for ever.
func (v *Volume) launch(as []core.Action, wait time.Duration) []core.Action {
	var begin time.Time
	if len(as) == 1 && as[0].Kind == core.Write && as[0].Len <= joined && v.landed.under.Load() == 0 {
		if wait <= latency.Short {
			return as
		}
		begin = time.Now()
	}
	rest := as[:0]
	for _, a := range as {
		switch {
		case a.Kind == core.Write:
			v.landed.under.Add(1)
			v.dev.starter.StartWrite(a.Data, a.Off, block.Flags(a.Flags), &launched{v: v, a: a, begin: begin})
		case a.Kind == core.Read && a.Data != nil && a.Flags&core.AsItIs == 0:
			v.landed.under.Add(1)
			v.dev.starter.StartRead(a.Data, a.Off, &launched{v: v, a: a})
		default:
			rest = append(rest, a)
		}
	}
	v.dev.starter.Push()
	return rest
}

// Ended implements block.Ender.
func (l *launched) Ended(err error, _ env.Boot) {
	d := &l.v.landed
	d.under.Add(-1)
	if !l.begin.IsZero() {
		l.v.wait.Observe(int64(time.Since(l.begin)), l.a.Len)
	}
	l.r.Err = known(err)
	d.Lock()
	d.ls = append(d.ls, l)
	d.Unlock()
}

// Told implements block.Ender. Core may answer with a change of mode, which waits for commands that
// have passed it by: whoever tells of the end of those must not be held up.
func (l *launched) Told() {
	d := &l.v.landed
	d.Lock()
	ls := d.ls
	d.ls = nil
	d.Unlock()
	if len(ls) == 0 { // another one was told for all
		return
	}
	go l.v.land(ls)
}

// land tells core of what has ended.
func (v *Volume) land(ls []*launched) {
	v.mu.Lock()
	for _, x := range ls {
		v.ended(&x.a, x.r)
	}
	v.pump(nil)
	v.release()
}
