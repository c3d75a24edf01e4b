package replica

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A volume runs commands asynchronously if writes have to wait for other replicas, or if the
// backing store supports asynchronous I/O. With other replicas, a command goes to core as soon as
// it is started. With a single replica, commands bypass core and take the gate together, only when
// they are pushed. They must not take it earlier, because between two commands the caller may wait
// for a mode change, which in turn waits for all holders of the gate.

// directBatch holds the commands that were started in direct mode and not yet pushed.
type directBatch struct {
	sync.Mutex
	cs []*directCommand
}

// directCommand is a command that goes straight to the backing store.
type directCommand struct {
	d      *device
	b      *block.Batch // holds the gate
	p      []byte
	off    int64
	fl     block.Flags
	write  bool
	late   bool // it is being retried
	cached bool // tryBeginCached has counted it
	end    block.Ender
	began  time.Time // for budget.Budget.End
}

// Ended implements block.Ender. After a checksum error it retries a read without block.Vouched,
// because no other replica could supply a block that the backing store cannot verify.
func (x *directCommand) Ended(err error, now env.Boot) {
	x.d.v.o.Budget.End(x.began)
	if !x.write && errors.Is(err, block.ErrChecksum) {
		x.late = true
		go func() {
			err := x.d.store.ReadAt(context.Background(), x.p, x.off)
			x.b.Leave()
			x.end.Ended(err, x.d.v.o.Clock.Now())
			x.end.Told()
		}()
		return
	}
	if x.cached {
		x.d.v.cached.ended.Add(1)
	}
	x.b.Leave()
	x.end.Ended(err, now)
}

// Told implements block.Ender.
func (x *directCommand) Told() {
	if !x.late {
		x.end.Told()
	}
}

// Starts reports whether there are other replicas or the backing store supports asynchronous writes
// (block.Starter). It is called for each command and must not wait for a mode change, which waits
// for the disk.
func (d *device) Starts() bool { return !d.direct.Load() || d.StartsReads() }

// StartsReads reports whether the backing store supports asynchronous I/O (block.ReadStarter).
func (d *device) StartsReads() bool { return d.starter != nil && d.starter.StartsReads() }

// Waits reports whether there are other replicas (block.ReadStarter).
func (d *device) Waits() bool { return !d.direct.Load() }

// StartRead is the asynchronous form of ReadAt.
func (d *device) StartRead(p []byte, off int64, end block.Ender) {
	d.begin(&directCommand{d: d, p: p, off: off, end: end})
}

// StartWrite is the asynchronous form of WriteAt.
func (d *device) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	d.begin(&directCommand{d: d, p: p, off: off, fl: fl, write: true, end: end})
}

// StartFlush is the asynchronous form of Flush (block.FlushStarter).
func (d *device) StartFlush(end block.Ender) {
	if d.direct.Load() {
		go func() {
			end.Ended(d.Flush(context.Background()), d.v.o.Clock.Now())
			end.Told()
		}()
		return
	}
	d.v.start(core.Flush, nil, 0, 0, 0, end)
	d.handed.Store(true)
}

func (d *device) begin(x *directCommand) {
	if d.direct.Load() && d.StartsReads() {
		d.local.Lock()
		d.local.cs = append(d.local.cs, x)
		d.local.Unlock()
		return
	}
	direct, err := d.enter(context.Background(), x.off, int64(len(x.p)))
	if direct {
		d.gate.RUnlock()
	}
	if direct || err != nil || len(x.p) == 0 || len(x.p) > core.MaxLen {
		x.runSync()
		return
	}
	k := core.Read
	if x.write {
		k = core.Write
	}
	d.v.start(k, x.p, x.off, int64(len(x.p)), x.fl, x.end)
	d.handed.Store(true) // only now, or a concurrent Push could consume the flag too early
}

// Push submits all started commands.
func (d *device) Push() {
	d.local.Lock()
	cs := d.local.cs
	d.local.cs = nil
	d.local.Unlock()
	if len(cs) > 0 {
		d.submitDirect(cs)
	}
	if d.handed.Swap(false) {
		d.v.push()
	}
}

// submitDirect submits commands to the backing store, or reroutes them if direct mode has ended.
func (d *device) submitDirect(cs []*directCommand) {
	d.gate.RLock()
	if !d.direct.Load() {
		d.gate.RUnlock()
		for _, x := range cs {
			go x.runSync()
		}
		return
	}
	b := block.NewBatch(&d.gate, len(cs))
	info, began := d.Info(), d.v.o.Budget.Begin()
	for _, x := range cs {
		x.b, x.began = b, began
		switch err := info.Check(x.off, int64(len(x.p))); {
		case err != nil:
			x.Ended(err, d.v.o.Clock.Now())
			x.Told()
		case x.write && d.v.tracks(x.fl):
			if x.cached = d.v.tryBeginCached(); x.cached {
				d.starter.StartWrite(x.p, x.off, x.fl, x)
			} else {
				b.Leave()
				go x.runSync()
			}
		case x.write:
			d.starter.StartWrite(x.p, x.off, x.fl, x)
		default:
			d.starter.StartRead(x.p, x.off, x)
		}
	}
	d.starter.Push()
	b.Leave()
}

// runSync runs a command through the synchronous path.
func (x *directCommand) runSync() {
	var err error
	if x.write {
		err = x.d.WriteAt(context.Background(), x.p, x.off, x.fl)
	} else {
		err = x.d.ReadAt(context.Background(), x.p, x.off)
	}
	x.end.Ended(err, x.d.v.o.Clock.Now())
	x.end.Told()
}
