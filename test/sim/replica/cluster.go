package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	dev "github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/referee"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// cluster holds the simulated nodes, Raft log and clients.
type cluster struct {
	world
	o     Options
	nodes []*node
	cut   map[[2]int]bool // links that are down, by direction
	slow  time.Duration   // maximum extra delay per message
	log   raftState
	hist  history
	stop  time.Duration // clients issue no operations after this time

	snapshots []*snapshot // oldest first

	referee    referee.Referee
	singlePath bool // a host has a path only to the primary

	rotten uint64          // number of corrupt values created so far
	taken  map[uint64]bool // corrupt values that can no longer be distinguished from data
}

// node is a simulated machine.
type node struct {
	c      *cluster
	i      int
	name   string
	clock  clock
	boots  int
	on     bool
	raft   bool // its control process can reach the Raft log
	disk   *disk
	part   metaFile
	flight []*io
	slow   time.Duration // maximum extra disk latency
	proc   *proc
	procs  int
	undo   []*undoLog // its committed snapshots, and the ones that its process is taking
	seen   uint64     // last Raft index delivered to its worker
	erased bool       // its replica was removed and has not been replaced yet

	narrow    bool            // its link loses every message with data
	unplugged bool            // it reaches no node on the replication network
	written   map[uint64]bool // the values that its disk has ever received

	lostPower  time.Duration
	rolledBack time.Duration           // when it was last rolled back to its image
	unread     time.Duration           // when its disk last failed a read
	marked     bool                    // its process died during a sync, or after one had failed
	forgot     map[int64]time.Duration // when a failed flush lost a block's contents
	image      *image                  // snapshot from an earlier time
	back       bool                    // was rolled back to a snapshot and has not been in sync since
	lacks      bool                    // lost data in a failed flush and has not been resynced since
	joins      bool                    // a disk fault may have prevented evictions from the activity log
	failed     bool                    // its disk has failed since its process started
}

// io is an I/O request in flight in the kernel.
type io struct {
	land func() // applies all of it
	tear func() // applies an arbitrary part of it
	gone bool
	sync bool // it is a flush, or a write with FUA
}

// proc is a worker process.
type proc struct {
	n        *node
	inc      string
	m        *core.Member
	dead     bool
	stopped  bool
	avoided  bool       // the hosts have failed its path
	backlog  [][]func() // pending events by source, each in order
	from     []any
	persists []core.Action
	wake     uint64
	conns    map[int]*conn
	ops      map[uint64]*op
	served   time.Duration // when it last started serving
	lossy    error         // flush error; the store rejects all further writes and flushes
}

func (c *cluster) find(name string) *node {
	for _, n := range c.nodes {
		if n.name == name {
			return n
		}
	}
	return nil
}

// start starts a worker process on the node.
func (n *node) start() {
	if !n.on || n.proc != nil || n.erased {
		return
	}
	c := n.c
	n.procs++
	p := &proc{n: n, inc: fmt.Sprintf("%s.%d", n.name, n.procs), conns: map[int]*conn{}, ops: map[uint64]*op{}}
	n.proc, n.failed = p, n.disk.dying != nil
	o := core.Options{Node: n.name, Incarnation: p.inc, Boot: fmt.Sprintf("%s-boot%d", n.name, n.boots),
		New: n.part.durable.Boot == "", ConfirmReads: c.o.Confirm, Extents: c.o.Active, Copied: c.o.Copied,
		MaxExtents: c.o.MaxActive, IdleTime: 3 * time.Second, AgeEvery: time.Second, Snapshots: c.o.Snapshots,
		SkipFlushes: true}
	if c.o.Stops {
		o.ShortLog = 8
	} else {
		o.IdleTime = 10 * time.Second
	}
	d := n.part.read()
	c.check("a replica is never ahead of its record", !(&storage.Volume{State: storage.Ready, Config: c.log.rec}).IsBehind(&d.Config),
		"%s has stored %+v, and the record is %+v", n.name, d.Config, c.log.rec)
	if n.marked {
		n.part.write(core.SyncInterrupted(&d))
		n.marked = false
	}
	p.m = core.New(c.withLogSize(c.profile(o)), n.part.read(), n.clock.now())
	p.m.UseFormat(c.o.Format)
	c.logf("%s starts", p.inc)
	n.seen = 0
	p.pump()
	c.after(c.between(time.Millisecond, 50*time.Millisecond), func() {
		if !p.dead {
			c.log.worker(n.name, p.inc)
		}
	})
	c.log.deliverState(n)
	for _, o := range c.nodes {
		c.dial(n, o)
	}
}

// kill kills the worker process. Its I/O in flight is partly applied before its successor opens the
// store.
func (n *node) kill() {
	p := n.proc
	if p == nil {
		return
	}
	c := n.c
	c.logf("%s dies", p.inc)
	p.dead, n.proc = true, nil
	syncing := false
	for _, f := range n.flight {
		if !f.gone {
			f.gone, syncing = true, syncing || f.sync
			f.tear()
		}
	}
	n.flight, n.marked = nil, syncing || p.lossy != nil
	if n.disk.late != nil && (p.lossy != nil || syncing && c.chance(0.5)) {
		c.dropUnflushed(n) // the kernel has reported the failure to the dead process
	}
	n.disk.adopt()
	n.dropSnapshots(func(u *undoLog) bool { return !u.committed })
	if len(p.persists) > 0 {
		n.part.torn(p.persists[0].Persist, c.r)
	}
	for _, i := range slices.Sorted(maps.Keys(p.conns)) {
		p.conns[i].close(p)
	}
	for _, id := range slices.Sorted(maps.Keys(p.ops)) {
		c.hist.unknown(p.ops[id])
	}
	p.ops = nil
	if n.on {
		c.after(c.between(10*time.Millisecond, 300*time.Millisecond), func() { c.log.died(n, p.inc) })
	}
}

// powerOff cuts the node's power. Unflushed writes may be lost.
func (n *node) powerOff() {
	n.c.logf("%s loses power", n.name)
	n.kill()
	n.on, n.lostPower, n.disk.late, n.marked = false, n.c.now, nil, false
	n.disk.powerLost(n.c.r)
	n.part.powerLost(n.c.r)
}

func (n *node) powerOn() {
	if !n.on {
		n.on = true
		n.boots++
		n.clock.base, n.clock.mark, n.clock.held = env.Boot(time.Second), n.c.now, false
		n.start()
	}
}

// handle delivers an event to the process, now or when it resumes. Events from the same source (a
// stream, the Raft log, the kernel, the clients) stay in order.
func (p *proc) handle(from any, f func()) {
	switch {
	case p.dead:
	case p.stopped || len(p.from) > 0:
		i := slices.Index(p.from, from)
		if i < 0 {
			i = len(p.from)
			p.from, p.backlog = append(p.from, from), append(p.backlog, nil)
		}
		p.backlog[i] = append(p.backlog[i], f)
	default:
		f()
		p.pump()
	}
}

// resume resumes the process. All events that arrived in the meantime are pending at once, and it
// reads its sources in random order.
func (p *proc) resume() {
	p.stopped = false
	p.catchUp()
}

func (p *proc) catchUp() {
	c := p.n.c
	c.after(c.between(0, 100*time.Microsecond), func() {
		if p.dead || p.stopped || len(p.from) == 0 {
			return
		}
		i := c.r.IntN(len(p.from))
		f := p.backlog[i][0]
		if p.backlog[i] = p.backlog[i][1:]; len(p.backlog[i]) == 0 {
			p.from, p.backlog = slices.Delete(p.from, i, i+1), slices.Delete(p.backlog, i, i+1)
		}
		f()
		p.pump()
		p.catchUp()
	})
}

func (p *proc) now() env.Boot { return p.n.clock.now() }

// pump carries out the work that the replica has ready.
func (p *proc) pump() {
	c := p.n.c
	r := p.m.Ready()
	for _, d := range r.Drop {
		if k := p.conns[c.find(d).i]; k != nil {
			k.close(p)
		}
	}
	if r.Reset {
		c.logf("%s resets its sessions: %s", p.inc, p.m.Role())
		if r.PowerLost {
			c.hist.powerLost(p)
		}
		if p.m.Role() == core.Serving {
			p.served = c.now
			c.hist.begins(p)
		}
	}
	// Statuses are sent before anything else happens.
	for _, a := range r.Answers {
		p.status(a)
	}
	for _, s := range r.Sends {
		if k := p.conns[c.find(s.To).i]; k != nil {
			k.send(p, s.Msg)
			c.breakOff(p, k, &s.Msg)
		}
	}
	for _, a := range r.Actions {
		p.act(a)
	}
	for _, k := range r.CAS {
		c.log.cas(p, k)
	}
	if r.Ages != nil {
		c.log.storeAges(p, *r.Ages)
	}
	if r.Refresh {
		c.log.read(p)
	}
	if r.Wake != 0 {
		p.wake++
		mine := p.wake
		d := p.n.clock.until(r.Wake)
		if p.n.clock.held {
			d = 50 * time.Millisecond
		}
		c.after(d+c.between(0, 2*time.Millisecond), func() {
			if mine == p.wake {
				p.handle("clock", func() { p.m.Tick(p.now()) })
			}
		})
	}
}

var (
	errDisk   = errors.New("input/output error")
	errMedium = fmt.Errorf("%w: damaged", core.ErrMedium)
	errLink   = errors.New("link has been severed") // matches none of core's errors
)

// act submits an Action to the simulated kernel.
func (p *proc) act(a core.Action) {
	n, c := p.n, p.n.c
	if a.Persist != nil {
		p.persists = append(p.persists, a)
		if len(p.persists) == 1 {
			p.persist()
		}
		return
	}
	blocks := func(f func(i, b int64)) {
		for i := int64(0); i*block < a.Len; i++ {
			f(i, a.Off/block+i)
		}
	}
	repairs := p.repairsItself(&a)
	write := func(i, b int64) {
		c.check("writes stay inside the backing store", (b+1)*block <= n.disk.size,
			"%s writes block %d of a store of %d bytes", p.inc, b, n.disk.size)
		v := uint64(0)
		if a.Kind == core.Write {
			v = decode(a.Data, i)
		}
		if a.Kind == core.Write && a.Len >= block && !c.o.Rot && p.m.Role() == core.Standby &&
			c.log.rec.Primary != n.name && !n.joins {
			_, lost := c.find(c.log.rec.Primary).forgot[b] // the block may have become a hole while it was read
			c.check("holes are replicated as holes", v != 0 || lost, "%s writes zeroes to block %d", p.inc, b)
		}
		c.checkNoDamageSpread(p, b, v)
		c.maybeCutPowerAfterRepair(n, b, v)
		if b == c.o.Watch {
			c.logf("%s writes %d to block %d, which held %d", p.inc, v, b, n.disk.now[b])
		}
		if a.Flags&core.Repair == 0 {
			n.preserve(b, repairs && n.disk.was[b] == v)
		}
		n.disk.write(b, v, c.now)
		n.written[v] = true
	}
	var res core.Result
	f := &io{tear: func() {}, sync: a.Kind == core.Flush || a.Flags&core.FUA != 0}
	switch a.Kind {
	case core.Write, core.Zero, core.Unmap:
		f.land = func() {
			if n.disk.fails(core.Write, a.Off, a.Len) {
				res.Err = errDisk
				return
			}
			if a.Len < block && n.disk.sums {
				if err := n.readError(a.Off, block); err != nil {
					res.Err = fmt.Errorf("%w: %w", core.ErrPartialWrite, err)
					return
				}
			}
			blocks(func(i, b int64) {
				if n.disk.full && a.Kind == core.Write && n.disk.now[b] == 0 {
					res.Err = fmt.Errorf("a disk is full: %w", core.ErrNoSpace)
				} else {
					write(i, b)
					if a.Flags&uint8(dev.FUA) != 0 {
						delete(n.disk.since, b)
					}
				}
			})
		}
		f.tear = func() {
			blocks(func(i, b int64) {
				if c.chance(0.5) {
					write(i, b)
				}
			})
		}
	case core.Read:
		f.land = func() {
			if a.Data == nil {
				a.Data = make([]byte, 8*((a.Len+block-1)/block))
				res.Data = a.Data
			}
			if res.Err = n.readError(a.Off, a.Len); res.Err != nil {
				return
			}
			blocks(func(i, b int64) { copy(a.Data[8*i:], encode(n.disk.now[b])) })
		}
	case core.Sum:
		f.land = func() {
			if res.Err = n.readError(a.Off, a.Len); res.Err != nil {
				return
			}
			blocks(func(_, b int64) { res.Sums = append(res.Sums, uint32(n.disk.now[b])) })
		}
	case core.Flush:
		m := n.disk.mark()
		f.land = func() {
			if n.disk.fails(core.Flush, 0, 0) {
				res.Err = errDisk
				return
			}
			n.disk.flushed(m)
		}
	case core.Holes:
		f.land = func() { res.Holes = n.disk.holes(a.Off, a.Len) }
	case core.Snap:
		f.land = func() { res.Err = n.cutSnapshot(uint64(a.Off)) }
	case core.DiscardSnaps:
		f.land = n.discardSnapshots
	case core.Grow:
		f.land = func() { n.disk.size = max(n.disk.size, a.Len) }
	default:
		panic(fmt.Sprint("action ", a.Kind))
	}
	n.flight = append(n.flight, f)
	d := c.between(50*time.Microsecond, 2*time.Millisecond)
	if n.slow > 0 {
		d += c.between(0, n.slow)
	}
	d += c.diskDelay(n)
	res.Took = d
	var end func()
	end = func() {
		if f.gone || p.hangs(&a, end) {
			return
		}
		f.gone = true
		if res.Err = p.flushError(&a); res.Err == nil {
			f.land()
		} else if a.Flags&core.FUA != 0 {
			f.tear() // it may have reached the cache
		}
		n.flight = slices.DeleteFunc(n.flight, func(o *io) bool { return o == f })
		p.handle("kernel", func() {
			p.m.Done(a.ID, res, p.now())
			p.dropCacheAfterError(res.Err)
		})
	}
	c.after(d, end)
}

func (p *proc) persist() {
	a, c := p.persists[0], p.n.c
	d := c.between(20*time.Microsecond, 200*time.Microsecond)
	if a.Persist.Sync {
		d = c.between(200*time.Microsecond, 4*time.Millisecond) + p.n.slow/8
	}
	c.after(d, func() {
		if p.dead {
			return
		}
		c.check("I3 only committed epochs are promised", a.Persist.Promised <= c.log.rec.Epoch,
			"%s promises epoch %d, the Raft log is at epoch %d", p.inc, a.Persist.Promised, c.log.rec.Epoch)
		p.checkExtentSize(a.Persist)
		p.n.part.write(a.Persist)
		if p.m.Role() == core.Serving && c.now-p.served > time.Second && !p.n.joins {
			n := len(p.n.part.read().Active)
			c.check("the activity log is bounded", n <= c.o.Slot, "%s has %d extents in its activity log", p.inc, n)
		}
		if p.persists = p.persists[1:]; len(p.persists) > 0 {
			p.persist()
		}
		p.handle("kernel", func() { p.m.Done(a.ID, core.Result{}, p.now()) })
	})
}

// conn is a stream between two processes. Messages arrive in order unless the stream closes. A link
// that is down delays them.
type conn struct {
	born   time.Duration
	ends   [2]*proc
	up     [2]bool
	last   [2]time.Duration // latest arrival time, by sender
	stuck  [2][]core.Message
	jammed [2]bool // a message that is too large for the link blocks the later ones
}

func (k *conn) side(p *proc) int {
	if k.ends[0] == p {
		return 0
	}
	return 1
}

// dial connects the workers of two nodes as soon as possible.
func (c *cluster) dial(a, b *node) {
	if a == b {
		return
	}
	if a.i > b.i {
		a, b = b, a
	}
	c.after(c.between(time.Millisecond, 100*time.Millisecond), func() {
		p, q := a.proc, b.proc
		if p == nil || q == nil || p.conns[b.i] != nil || q.conns[a.i] != nil {
			return // the next process start or stream close dials again
		}
		if p.stopped || q.stopped || c.cut[[2]int{a.i, b.i}] || c.cut[[2]int{b.i, a.i}] {
			c.dial(a, b)
			return
		}
		k := &conn{born: c.now, ends: [2]*proc{p, q}, up: [2]bool{true, true}}
		p.conns[b.i], q.conns[a.i] = k, k
		p.handle(b, func() { p.m.Connected(b.name, q.inc, p.now()) })
		q.handle(a, func() { q.m.Connected(a.name, p.inc, q.now()) })
		c.watch(k)
	})
}

// userTimeout is the shortest TCP_USER_TIMEOUT of a real stream.
const userTimeout = 1500 * time.Millisecond

// watch closes a stream whose link has been down for too long.
func (c *cluster) watch(k *conn) {
	since := time.Duration(-1)
	patience := c.between(300*time.Millisecond, 5*time.Second)
	var look func()
	look = func() {
		if !k.up[0] && !k.up[1] {
			return
		}
		a, b := k.ends[0].n.i, k.ends[1].n.i
		if !c.cut[[2]int{a, b}] && !c.cut[[2]int{b, a}] && k.jammed == [2]bool{} {
			since = -1
			if !k.up[0] || !k.up[1] {
				since = 0
			}
		} else if since < 0 {
			since = c.now
		}
		if k.jammed != [2]bool{} {
			patience = max(patience, userTimeout) // an earlier end of only one stream would be a second fault
		}
		if since >= 0 && c.now-since > patience {
			for i, up := range k.up {
				if up {
					c.after(c.between(0, time.Second), func() { k.end(i) })
				}
			}
			return
		}
		c.after(100*time.Millisecond, look)
	}
	look()
}

func (k *conn) send(p *proc, m core.Message) {
	i := k.side(p)
	if !k.up[i] {
		return
	}
	if m.Data != nil {
		m.Data = slices.Clone(m.Data)
		k.jammed[i] = k.jammed[i] || k.ends[0].n.narrow || k.ends[1].n.narrow
	}
	if k.blocked(i) || len(k.stuck[i]) > 0 {
		k.stuck[i] = append(k.stuck[i], m)
		if len(k.stuck[i]) == 1 {
			k.unstick(i)
		}
		return
	}
	k.carry(i, m)
}

// blocked reports whether the link is down or the receiving node is paused. TCP keeps
// retransmitting in the meantime.
func (k *conn) blocked(i int) bool {
	from, to := k.ends[i].n, k.ends[1-i].n
	return from.c.cut[[2]int{from.i, to.i}] || to.clock.held || k.jammed[i]
}

// unstick delivers the delayed messages once the link is up again.
func (k *conn) unstick(i int) {
	c := k.ends[i].n.c
	c.after(c.between(time.Millisecond, 200*time.Millisecond), func() {
		if k.blocked(i) {
			if k.up[0] || k.up[1] {
				k.unstick(i)
			}
			return
		}
		s := k.stuck[i]
		k.stuck[i] = nil
		for _, m := range s {
			k.carry(i, m)
		}
	})
}

func (k *conn) carry(i int, m core.Message) {
	c := k.ends[i].n.c
	d := c.between(30*time.Microsecond, 500*time.Microsecond)
	if c.slow > 0 {
		d += c.between(0, c.slow)
	}
	k.last[i] = max(k.last[i], c.now+d)
	q := k.ends[1-i]
	c.after(k.last[i]-c.now, func() {
		q.handle(k.ends[i].n, func() {
			if k.up[1-i] {
				q.m.Receive(k.ends[i].n.name, &m, q.now())
			}
		})
	})
}

// close closes p's side immediately. The other side may or may not receive the messages in flight
// before it sees the close.
func (k *conn) close(p *proc) {
	i := k.side(p)
	if !k.up[i] {
		return
	}
	k.up[i] = false
	c := p.n.c
	if p.conns[k.ends[1-i].n.i] == k {
		delete(p.conns, k.ends[1-i].n.i)
	}
	c.dial(p.n, k.ends[1-i].n)
	if !c.cut[[2]int{p.n.i, k.ends[1-i].n.i}] {
		on := max(0, k.last[i]-c.now) + c.between(0, 3*time.Millisecond)
		if c.chance(0.5) {
			on = 0 // a reset, which loses the messages in flight
		}
		c.after(on, func() { k.end(1 - i) })
	}
}

// end notifies one side that the stream has closed.
func (k *conn) end(i int) {
	q := k.ends[i]
	q.handle(k.ends[1-i].n, func() {
		if !k.up[i] {
			return
		}
		k.up[i] = false
		o := k.ends[1-i].n
		delete(q.conns, o.i)
		q.m.Disconnected(o.name, q.now())
		q.n.c.dial(q.n, o)
	})
}
