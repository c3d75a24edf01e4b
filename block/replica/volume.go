package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/latency"
)

// Volume is this node's member of a volume.
//
// Everything that core is told and wants goes through mu; I/O happens outside of it,
// in the goroutine of whoever caused it where that is possible. Lock order:
//
//	joining → mu → device.gate → stream.mu
type Volume struct {
	o    Options
	log  *zap.Logger
	dev  *device
	meta *meta.File // of the persister alone, until that has ended

	run  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup // persister, control, requests to control, dialers

	todo    chan struct{} // persists wait
	news    chan struct{} // the record, or who lives, is to be told to core
	changed chan struct{} // somebody is to be told of a new State

	wait   latency.Wait // of writes to the own store
	landed landed

	// The lease as it was after the last event; what Valid looks at.
	lease    atomic.Uint64
	leaseEnd atomic.Int64

	joining sync.Mutex // one new stream at a time

	mu struct {
		sync.Mutex
		m        *core.Member
		ops      []*op // by ID-1
		idle     []int
		streams  map[string]*stream
		leaving  map[*stream]bool // dropped, and their goroutines may still run
		persists []core.Action
		unsent   []*stream        // have something to send, once mu is free
		begun    []core.Action    // on the store, of writes that were started; Push runs them
		told     []*op            // have ended, and whoever started them is told once mu is free
		bufs     map[*byte]buffer // data that came from peers
		running  int              // actions on the store, and who else Close waits for
		quiet    *sync.Cond       // running fell to 0
		closing  bool
		timer    *time.Timer
		wake     env.Boot // when it fires; 0: it does not

		direct bool // operations go past core: nobody else has a copy
		past   bool // some did, and the store was not flushed since
		others bool // somebody else has, or will have

		st       State
		since    env.Boot // the way to the next term began
		lost     bool     // the next term begins after a loss of power
		peers    map[string]*progress
		sampled  env.Boot
		verify   Verify
		stopping context.CancelFunc // of the verify that runs
		busy     uint64             // operations of the foreground so far
	}

	inbox struct { // what control said last
		sync.Mutex
		cfg     Config
		alive   map[string]string
		ages    map[string]uint64
		dialers map[string]context.CancelFunc // by node
		asked   uint64                        // linearizable reads that core wanted
	}
}

type buffer struct {
	b    *block.Buf
	from *stream
}

// op is a call of the device that waits for its answer.
type op struct {
	done   chan struct{}
	over   bool        // guarded by Volume.mu, as waits
	waits  bool        // somebody listens to done
	end    block.Ender // who started it and does not wait; else nil
	data   []byte
	loose  bool // its data may still be in a stream's queue
	err    error
	differ int64
}

var opPool = sync.Pool{New: func() any { return &op{done: make(chan struct{}, 1)} }}

// Open opens this node's member. It serves when the record says that it may, and after
// Attest has named this process: see State.
func Open(ctx context.Context, o Options) (*Volume, error) {
	if o.Clock == nil {
		o.Clock = env.Real{}
	}
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	if o.ClusterFormat == nil {
		o.ClusterFormat = func() uint32 { return core.FormatWithHoles }
	}
	if o.OnState == nil {
		o.OnState = func() {}
	}
	v := &Volume{o: o, log: o.Log.With(zap.String("volume", o.Config.UUID)),
		todo: make(chan struct{}, 1), news: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	v.dev = newDevice(v, o.Store)
	known, fresh, err := v.remember()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open volume %s: %w", o.Config.UUID, err), o.Store.Close(), o.Marker.Close())
	}
	o.Marker.Acknowledge()
	v.run, v.stop = context.WithCancel(context.WithoutCancel(ctx))
	v.mu.streams, v.mu.leaving, v.mu.bufs, v.mu.peers = map[string]*stream{}, map[*stream]bool{}, map[*byte]buffer{}, map[string]*progress{}
	v.mu.quiet = sync.NewCond(&v.mu.Mutex)
	v.inbox.dialers = map[string]context.CancelFunc{}
	v.mu.timer = time.AfterFunc(time.Hour, v.tick)
	now := o.Clock.Now()
	v.mu.m = core.New(core.Options{Node: o.Node, Incarnation: o.Incarnation, Boot: o.Boot, New: o.New || fresh,
		Sync: !o.Store.Info().Caps.WriteCache, ConfirmReads: o.ConfirmReads, Extents: o.extents}, known, now)
	v.mu.since = now
	// The only replica has no activity log, so core does not know whether it has lost writes.
	v.mu.lost = len(o.Config.Members()) == 1 && known.MayHaveLostWrites(o.Boot) && o.Store.Info().Caps.WriteCache
	v.mu.past = !known.Clean && len(known.Config.Members()) == 1 // by a process that did not end in order
	v.wg.Go(v.persister)
	v.wg.Go(v.control)
	v.wg.Go(v.announcer)
	if o.Mesh != nil {
		if err := o.Mesh.add(v); err != nil {
			return nil, errors.Join(fmt.Errorf("open volume %s: %w", o.Config.UUID, err), v.Close())
		}
	}
	v.Configure(o.Config)
	return v, nil
}

// remember opens the durable part. fresh: there was none and none is missed.
func (v *Volume) remember() (known core.Durable, fresh bool, err error) {
	id := v.o.Config.UUID
	v.meta, err = meta.Open(v.o.Path, id)
	if errors.Is(err, meta.ErrDamaged) {
		// The copy is as good as none: it is brought up to date from the others. A volume
		// with one copy has nothing to remember.
		v.log.Error("what this copy has to remember cannot be read: it counts as empty", zap.Error(err))
		if err := os.Rename(v.o.Path, v.o.Path+".damaged"); err != nil {
			return known, false, err
		}
		err = fs.ErrNotExist
	}
	if err == nil {
		if n := v.meta.Unreadable; n > 0 {
			v.log.Warn("parts of the maps of absent members cannot be read and count as dirty", zap.Int("sectors", n))
		}
		if known = v.meta.Durable(); v.o.Marker.Found() {
			v.log.Warn("the previous process ended during a flush, so the replica may lack unflushed writes")
			if err := v.meta.Apply(core.SyncInterrupted(&known)); err != nil {
				return known, false, errors.Join(err, v.meta.Close(false))
			}
			known = v.meta.Durable()
		}
		return v.unsure(known), false, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return known, false, err
	}
	c := &v.o.Config
	fresh = len(c.ISR) == 1 && c.ISR[0] == v.o.Node && len(c.Others) == 0
	v.meta, err = meta.Create(v.o.Path, id)
	return known, fresh, err
}

// Configure hands in the record: at any change, any number of times; one that is no newer
// than was seen is ignored. It does not wait for anything.
func (v *Volume) Configure(cfg Config) {
	v.inbox.Lock()
	newer := v.inbox.cfg.UUID == "" || cfg.Epoch > v.inbox.cfg.Epoch
	if newer {
		v.inbox.cfg = cfg.Clone()
	}
	v.inbox.Unlock()
	if newer {
		poke(v.news)
	}
}

// Attest tells which worker process lives on each node, from the same state of the
// record as the last Configure or a newer one; every other process is dead (SAFETY §1.15).
// A member serves nothing before it was named itself.
func (v *Volume) Attest(alive map[string]string) {
	v.inbox.Lock()
	news := v.inbox.alive == nil || !maps.Equal(alive, v.inbox.alive)
	v.inbox.alive = alive
	v.inbox.Unlock()
	if news {
		poke(v.news)
	}
}

// Recall hands in how old the record remembers the in-sync copies to be, from the same state
// as the next Attest, and before it: a member whose disk was put back must know it before it
// may serve.
func (v *Volume) Recall(ages map[string]uint64) {
	v.inbox.Lock()
	news := !maps.Equal(ages, v.inbox.ages)
	v.inbox.ages = ages
	v.inbox.Unlock()
	if news {
		poke(v.news)
	}
}

func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// control tells core what the record says.
func (v *Volume) control() {
	for {
		select {
		case <-v.run.Done():
			return
		case <-v.news:
		}
		v.inbox.Lock()
		cfg, alive, ages := v.inbox.cfg.Clone(), v.inbox.alive, v.inbox.ages
		v.inbox.Unlock()
		if len(cfg.Members()) > 1 {
			v.leaveDirect()
		} else {
			v.mu.Lock()
			v.mu.others = false
			v.mu.Unlock()
		}
		v.event(func(now env.Boot) {
			v.mu.m.Configure(cfg, now)
			v.mu.m.Recall(ages, now)
			if alive != nil {
				v.mu.m.Attest(alive, now)
			}
		})
		v.dial(&cfg)
	}
}

// event tells core of something that is not in the path of an operation.
func (v *Volume) event(f func(now env.Boot)) {
	now := v.o.Clock.Now()
	v.mu.Lock()
	defer v.release()
	if v.mu.closing {
		return
	}
	v.mu.m.UseFormat(v.o.ClusterFormat())
	f(now)
	v.pump(nil)
	v.look()
}

func (v *Volume) tick() {
	v.event(func(now env.Boot) {
		v.mu.wake = 0
		v.mu.m.Tick(now)
		v.pace(now)
	})
}

// pump does what core wants, with mu held. As many of the actions on the store as own has
// room for are the caller's: it runs them without mu, and comes back with their ends.
func (v *Volume) pump(own []core.Action) []core.Action {
	r := v.mu.m.Ready()
	for _, p := range r.Drop {
		if s := v.mu.streams[p]; s != nil {
			delete(v.mu.streams, p)
			v.mu.leaving[s] = true
			s.kill()
		}
	}
	for i := range r.Sends {
		if s := v.mu.streams[r.Sends[i].To]; s != nil {
			s.send(&r.Sends[i])
			if !slices.Contains(v.mu.unsent, s) {
				v.mu.unsent = append(v.mu.unsent, s)
			}
		}
	}
	for i := range r.Actions {
		a := &r.Actions[i]
		switch {
		case v.mu.closing:
		case a.Persist != nil:
			v.mu.persists = append(v.mu.persists, *a)
			poke(v.todo)
		case len(own) < cap(own):
			own = append(own, *a)
			v.mu.running++
		default:
			v.mu.running++
			go v.act(*a)
		}
	}
	for i := range r.CAS {
		if c := r.CAS[i]; !v.mu.closing {
			v.wg.Go(func() { v.cas(c) })
		}
	}
	for _, a := range r.Answers {
		o := v.mu.ops[a.ID-1]
		v.mu.ops[a.ID-1] = nil
		v.mu.idle = append(v.mu.idle, int(a.ID-1))
		o.over, o.err, o.differ = true, a.Err, a.Differ
		o.loose = a.Err != nil || len(v.mu.leaving) > 0
		v.tell(o)
	}
	if r.Ages != nil && v.o.Ages != nil {
		v.o.Ages(*r.Ages)
	}
	if r.Refresh && !v.mu.closing {
		v.refresh()
	}
	lease, end := v.mu.m.Lease()
	v.leaseEnd.Store(int64(end))
	if v.lease.Swap(lease) != lease || r.Reset {
		v.mu.lost = v.mu.lost || r.PowerLost
		v.look()
	}
	if r.Wake != 0 && (v.mu.wake == 0 || r.Wake < v.mu.wake) && !v.mu.closing && !v.mu.direct {
		v.mu.wake = r.Wake
		v.mu.timer.Reset(max(0, r.Wake.Sub(v.o.Clock.Now())))
	}
	return own
}

// tell wakes who waits for an operation, with mu held; who started it is told by release.
func (v *Volume) tell(o *op) {
	switch {
	case o.end != nil:
		v.mu.told = append(v.mu.told, o)
		if o.loose {
			v.mu.running++
		}
	case o.waits:
		o.done <- struct{}{}
	}
}

// release unlocks mu, and does what must not be done under it: it sends what was queued
// and tells what has ended.
func (v *Volume) release() {
	var few [4]*stream
	ss := append(few[:0], v.mu.unsent...)
	v.mu.unsent = v.mu.unsent[:0]
	var some [16]*op
	told := append(some[:0], v.mu.told...)
	clear(v.mu.told)
	v.mu.told = v.mu.told[:0]
	v.mu.Unlock()
	for _, s := range ss {
		s.flush()
	}
	var most [16]block.Ender
	ends := most[:0]
	var now env.Boot
	if len(told) > 0 {
		now = v.o.Clock.Now()
	}
	for _, o := range told {
		if o.loose {
			go v.reportLoose(o)
		} else {
			ends = append(ends, v.report(o, now))
		}
	}
	for _, e := range ends {
		e.Told()
	}
}

// report tells who started an operation how it ended.
func (v *Volume) report(o *op, now env.Boot) block.Ender {
	end := o.end
	_, err := v.result(o)
	end.Ended(err, now)
	return end
}

// reportLoose is report where it may take time to get the data back.
func (v *Volume) reportLoose(o *op) {
	v.free(o)
	v.report(o, v.o.Clock.Now()).Told()
	v.mu.Lock()
	v.rest()
	v.mu.Unlock()
}

// rest notes that something ended that Close waits for, with mu held.
func (v *Volume) rest() {
	if v.mu.running--; v.mu.running == 0 {
		v.mu.quiet.Broadcast()
	}
}

// begin hands an operation to core. mu is held at return, unless there is an error.
func (v *Volume) begin(k core.Kind, p []byte, off, n int64, fl block.Flags, end block.Ender) (*op, error) {
	v.mu.Lock()
	if v.mu.closing {
		v.mu.Unlock()
		return nil, block.ErrClosed
	}
	o := opPool.Get().(*op)
	o.end, o.data = end, p
	v.mu.busy++
	id := len(v.mu.ops)
	if k := len(v.mu.idle); k > 0 {
		id = v.mu.idle[k-1]
		v.mu.idle = v.mu.idle[:k-1]
		v.mu.ops[id] = o
	} else {
		v.mu.ops = append(v.mu.ops, o)
	}
	// The time of the last event will do: no Answer rests on it, and to ask for the time is
	// a system call.
	v.mu.m.Submit(core.Op{ID: uint64(id + 1), Kind: k, Off: off, Len: n, Flags: uint8(fl), Data: p}, 0)
	return o, nil
}

// submit runs an operation and waits for its answer. The caller's memory is free then.
func (v *Volume) submit(k core.Kind, p []byte, off, n int64, fl block.Flags) (differ int64, err error) {
	o, err := v.begin(k, p, off, n, fl, nil)
	if err != nil {
		return 0, err
	}
	var one [1]core.Action
	own := v.pump(one[:0])
	for len(own) > 0 && !o.over {
		v.release()
		v.perform(own)
		own = v.pump(own[:0])
	}
	if len(own) > 0 {
		go v.act(own[0]) // somebody else's
	}
	o.waits = !o.over
	v.release()
	if o.waits {
		<-o.done
	}
	return v.result(o)
}

// free gets an operation's data back.
func (v *Volume) free(o *op) {
	if o.loose && len(o.data) > 0 {
		v.takeBack(o.data)
	}
	o.loose = false
}

// result is how an operation ended. Its data are their owner's again.
func (v *Volume) result(o *op) (differ int64, err error) {
	v.free(o)
	differ, err = o.differ, o.err
	*o = op{done: o.done}
	opPool.Put(o)
	if errors.Is(err, core.ErrNotServing) {
		err = fmt.Errorf("%w: %w", block.ErrFenced, err)
	}
	return differ, err
}

// start hands a read or a write to core; push has it sent and done.
func (v *Volume) start(k core.Kind, p []byte, off int64, fl block.Flags, end block.Ender) {
	if _, err := v.begin(k, p, off, int64(len(p)), fl, end); err != nil {
		end.Ended(err, v.o.Clock.Now())
		end.Told()
		return
	}
	v.mu.begun = v.pump(slices.Grow(v.mu.begun, 1))
	if len(v.mu.told) > 0 { // it was refused
		v.release()
		return
	}
	v.mu.Unlock()
}

// push sends what was started and does it on the own store.
func (v *Volume) push() {
	v.mu.Lock()
	var some [16]core.Action
	own := append(some[:0], v.mu.begun...)
	clear(v.mu.begun)
	v.mu.begun = v.mu.begun[:0]
	v.release()
	v.carry(own)
}

// allStreams are those in use and those dropped whose goroutines may still run.
func (v *Volume) allStreams() []*stream {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Values(v.mu.streams)), maps.Keys(v.mu.leaving))
}

// takeBack waits until no stream reads p any more.
func (v *Volume) takeBack(p []byte) {
	for _, s := range v.allStreams() {
		s.takeBack(p)
	}
}

// act runs an action on the store, and what follows from its end.
func (v *Volume) act(a core.Action) {
	own := []core.Action{a}
	for len(own) > 0 {
		v.perform(own)
		own = v.pump(own[:0])
		v.release()
	}
}

// carry runs actions on the store, and what follows from their ends: short writes here, if
// that is the shortest way, and everything else elsewhere.
func (v *Volume) carry(as []core.Action) {
	wait := v.wait.Load()
	if v.dev.starter != nil && v.dev.starter.StartsReads() {
		if as = v.launch(as, wait); len(as) == 0 {
			return
		}
	}
	here := as[:0]
	for _, a := range as {
		if a.Kind == core.Write && a.Len <= joined && (wait <= latency.Quick || wait <= latency.Short && len(as) == 1) {
			here = append(here, a)
		} else {
			go v.act(a)
		}
	}
	if len(here) > 0 {
		v.perform(here)
		v.pump(nil)
		v.release()
	}
}

// perform runs actions on the store and tells core of their ends. mu is held at return.
func (v *Volume) perform(as []core.Action) {
	var few [16]core.Result
	rs := few[:0]
	for i := range as {
		begin := time.Now()
		rs = append(rs, v.do(&as[i]))
		took := time.Since(begin)
		if as[i].Kind == core.Write {
			v.wait.Observe(int64(took), as[i].Len)
		}
		if took > latency.Short { // the others do not wait for a store that stalls
			for _, a := range as[i+1:] {
				go v.act(a)
			}
			as = as[:i+1]
			break
		}
	}
	v.mu.Lock()
	for i := range as {
		v.ended(&as[i], rs[i])
	}
}

// ended counts an action out and tells core, with mu held. The time of the last event will do here, too.
func (v *Volume) ended(a *core.Action, r core.Result) {
	if a.Kind == core.Write && len(v.mu.bufs) > 0 {
		if b, ok := v.mu.bufs[&a.Data[0]]; ok {
			delete(v.mu.bufs, &a.Data[0])
			b.b.Free()
		}
	}
	v.rest()
	v.mu.m.Done(a.ID, r, 0)
}

// persister writes what is to be remembered; what comes together shares one fsync.
func (v *Volume) persister() {
	for {
		select {
		case <-v.run.Done():
			return
		case <-v.todo:
		}
		v.mu.Lock()
		as := v.mu.persists
		v.mu.persists = nil
		v.mu.Unlock()
		if len(as) == 0 {
			continue
		}
		ps := make([]*core.Persist, len(as))
		for i := range as {
			ps[i] = as[i].Persist
		}
		var err error
		if v.o.forget != nil {
			err = v.o.forget()
		}
		if err == nil {
			err = v.meta.Apply(ps...)
		}
		if err != nil {
			v.log.Error("this copy can remember nothing more and is given up", zap.Error(err))
		}
		v.event(func(now env.Boot) {
			for _, a := range as {
				v.mu.m.Done(a.ID, core.Result{Err: err}, now)
			}
		})
	}
}

const retryRead = 200 * time.Millisecond

// cas asks for a change of the record.
func (v *Volume) cas(c core.CAS) {
	err := v.o.CAS(v.run, c)
	out := core.Unknown
	switch {
	case err == nil:
		out = core.Committed
	case errors.Is(err, ErrConflict):
		out = core.Refused
	}
	if v.run.Err() != nil {
		return
	}
	if err != nil {
		v.log.Info("the record was not changed", zap.String("request", c.Request), zap.Uint64("epoch", c.Epoch), zap.Error(err))
	}
	v.event(func(now env.Boot) { v.mu.m.Answered(c.Request, out, now) })
}

// refresh has the record read, by a read that begins after now. With mu held.
func (v *Volume) refresh() {
	v.inbox.Lock()
	defer v.inbox.Unlock()
	if v.inbox.asked++; v.inbox.asked == 1 {
		v.wg.Go(v.reads)
	}
}

func (v *Volume) reads() {
	for {
		v.inbox.Lock()
		n := v.inbox.asked
		v.inbox.Unlock()
		if err := v.o.Read(v.run); err != nil {
			if v.o.Clock.Sleep(v.run, retryRead) != nil {
				return
			}
			continue
		}
		v.inbox.Lock()
		done := v.inbox.asked == n
		if done {
			v.inbox.asked = 0
		}
		v.inbox.Unlock()
		poke(v.news) // also when nothing changed: core waits for a look
		if done {
			return
		}
	}
}

// Device is the volume for its user, on the primary. Elsewhere, and while nobody may
// serve, its calls return block.ErrFenced. It is closed by Close and not by its user.
func (v *Volume) Device() block.Device { return v.dev }

// Valid tells whether a status of a session of this lease incarnation may be sent now
// (SAFETY §1.2): nil or ErrReset.
func (v *Volume) Valid(incarnation uint64, now env.Boot) error {
	if end := v.leaseEnd.Load(); incarnation == 0 || v.lease.Load() != incarnation || int64(now) >= end {
		return ErrReset
	}
	return nil
}

// Close ends the member: what it was asked is answered or refused, the store is
// flushed and closed, and the next Open is told that nothing is missing.
func (v *Volume) Close() error {
	v.mu.Lock()
	if v.mu.closing {
		v.mu.Unlock()
		return fmt.Errorf("close volume %s: %w", v.o.Config.UUID, block.ErrClosed)
	}
	v.mu.closing = true
	v.mu.timer.Stop()
	v.mu.Unlock()
	v.lease.Store(0)
	v.dev.close()
	if v.o.Mesh != nil {
		v.o.Mesh.remove(v)
	}
	v.stop()
	v.dev.Push() // what nobody has pushed
	v.push()
	v.joining.Lock()   // no new stream from here on
	v.joining.Unlock() //nolint:staticcheck // SA2001: it is the wait that counts
	all := v.allStreams()
	for _, s := range all {
		s.kill()
	}
	for _, s := range all {
		<-s.done
	}
	v.wg.Wait()
	v.mu.Lock()
	for v.mu.running > 0 {
		v.mu.quiet.Wait()
	}
	for i, o := range v.mu.ops {
		if o != nil {
			v.mu.ops[i] = nil
			o.over, o.err, o.loose = true, block.ErrClosed, false
			v.tell(o)
		}
	}
	v.release()
	// What core wanted to remember and is not written belongs to changes that nobody was
	// told of.
	err := v.o.Store.Flush(context.Background())
	if errors.Is(err, block.ErrReadOnly) {
		err = nil
	}
	if err != nil {
		v.mu.m.Unflushed(err, v.o.Clock.Now())
	}
	_ = v.meta.Apply(v.mu.m.Last()) // Close tells its error
	err = errors.Join(err, v.meta.Close(err == nil), v.o.Store.Close(), v.o.Marker.Close())
	if err != nil {
		return fmt.Errorf("close volume %s: %w", v.o.Config.UUID, err)
	}
	return nil
}
