package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// Volume is this node's replica of a volume.
//
// All calls into core are made with mu held. I/O is done without mu, where possible in the
// goroutine that caused it. The lock order is:
//
//	joining → mu → device.gate → stream.mu
type Volume struct {
	o    Options
	log  *zap.Logger
	dev  *device
	meta *meta.File // used only by the persister goroutine until it exits

	run  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup // persister, control, requests to control, dialers

	todo    chan struct{} // signals pending metadata updates
	news    chan struct{} // signals that inbox must be passed to core
	changed chan struct{} // signals that OnState must be called
	// budgeted signals that a resync or one of its windows has changed.
	budgeted chan struct{}

	writes  storeLatency // of the writes without FUA to the local backing store
	syncs   storeLatency // of its flushes and its writes with FUA
	landed  completions
	cutting atomic.Pointer[cutting] // the call of Snapshot in progress

	// lease and leaseEnd are the lease after the last event. Valid reads them without locking.
	lease    atomic.Uint64
	leaseEnd atomic.Int64

	joining sync.Mutex // serializes the setup of new streams

	mu struct {
		sync.Mutex
		m        *core.Member
		ops      []*op // by ID-1
		idle     []int
		streams  map[string]*stream
		leaving  map[*stream]bool // dropped streams whose goroutines may still be running
		persists []core.Action
		unsent   []*stream        // streams to flush after mu is unlocked
		begun    []core.Action    // store actions of started requests; Push runs them
		told     []*op            // completed operations to report after mu is unlocked
		bufs     map[*byte]buffer // payloads received from peers
		running  int              // store actions and other work that Close waits for
		quiet    *sync.Cond       // signaled when running reaches 0
		closing  bool
		excluded string // see Exclude
		timer    *time.Timer
		now      env.Boot // time of the call of event in progress, or 0; reading the clock is a system call
		wake     env.Boot // when timer fires, or 0 if it is not set

		direct bool // operations bypass core, because there is no other replica
		past   bool // some operations bypassed core and have not been flushed
		others bool // another node has or will have a replica

		st       State
		since    env.Boot // when the current promotion began
		lost     bool     // the next term follows a power loss
		peers    map[string]*progress
		sampled  env.Boot
		verify   Verify
		stopping context.CancelFunc // cancels the running verification

		source      resyncSource
		destination resyncDestination
		secondary   bool // this replica is in sync and follows a primary, so hosts wait for its writes

		comparison comparisonProgress
	}

	metaWrites sync.Mutex // held while meta is written
	cached     cacheMark
	loss       writeLoss

	inbox struct { // latest input from the control process
		sync.Mutex
		cfg     Config
		alive   map[string]string
		ages    map[string]uint64
		dialers map[string]context.CancelFunc // by node
		asked   uint64                        // number of linearizable reads requested by core

		handoverSuspended, resigns bool
	}
}

type buffer struct {
	b    *block.Buf
	from *stream
}

// op is a device call that is waiting for its Answer.
type op struct {
	done  chan struct{}
	over  bool        // guarded by Volume.mu, like waits
	waits bool        // a goroutine is waiting on done
	end   block.Ender // callback of an asynchronous call, or nil
	data  []byte
	loose bool // its data may still be in a stream's queue
	err   error
	found finding
	began time.Time // for budget.Budget.End
}

// finding holds the fields of a core.Answer that describe the replicas.
type finding struct {
	differ, hole int64
	replicas     int
}

var opPool = sync.Pool{New: func() any { return &op{done: make(chan struct{}, 1)} }}

// Open opens this node's replica. The replica serves once the record allows it and Attest has
// listed this process. See State.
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
	if o.Budget == nil {
		o.Budget = new(budget.Budget)
	}
	if o.OnState == nil {
		o.OnState = func() {}
	}
	v := &Volume{o: o, log: o.Log.With(zap.String("volume", o.Config.UUID)),
		todo: make(chan struct{}, 1), news: make(chan struct{}, 1), changed: make(chan struct{}, 1),
		budgeted: make(chan struct{}, 1)}
	v.dev = newDevice(v, o.Store)
	known, fresh, err := v.openMetadata()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open volume %s: %w", o.Config.UUID, err), o.Store.Close(), o.Marker.Close())
	}
	o.Marker.Acknowledge()
	v.run, v.stop = context.WithCancel(context.WithoutCancel(ctx))
	v.mu.streams, v.mu.leaving, v.mu.bufs, v.mu.peers = map[string]*stream{}, map[*stream]bool{}, map[*byte]buffer{},
		map[string]*progress{}
	v.mu.quiet = sync.NewCond(&v.mu.Mutex)
	v.inbox.dialers = map[string]context.CancelFunc{}
	v.mu.timer = time.AfterFunc(time.Hour, v.tick)
	now := o.Clock.Now()
	member := core.Options{Node: o.Node, Incarnation: o.Incarnation, Boot: o.Boot, New: o.New || fresh,
		Sync: !o.Store.Info().Caps.WriteCache, ConfirmReads: o.ConfirmReads, Extents: o.extents,
		Snapshots: o.Snapshots != nil, KeepLineage: o.KeepLineage, MayFollow: o.MayFollow,
		SkipFlushes: o.Verifier == nil} // a flush also makes the checksums durable, and FUA does not
	if o.LogSize > 0 {
		member = member.WithLogSize(o.LogSize)
	}
	v.mu.m = core.New(member.WithLease(o.Lease), known, now)
	v.mu.m.SetResync(0, now) // until the budgets admit one
	v.mu.since = now
	// A sole replica has no activity log, so core cannot detect whether it has lost writes.
	v.mu.lost = len(o.Config.Members()) == 1 && known.MayHaveLostWrites(o.Boot) && o.Store.Info().Caps.WriteCache
	v.mu.past = !known.Clean && len(known.Config.Members()) == 1 // the previous process did not shut down cleanly
	v.cached.enabled, v.cached.flushes = o.Store.Info().Caps.WriteCache && !o.Shown, make(chan struct{}, 1)
	v.detectLoss()
	v.cached.set.Store(v.meta.Cached())
	v.wg.Go(v.clearCacheMark)
	v.wg.Go(v.persister)
	v.wg.Go(v.control)
	v.wg.Go(v.notifyStateLoop)
	if o.Mesh != nil {
		if err := o.Mesh.add(v); err != nil {
			return nil, errors.Join(fmt.Errorf("open volume %s: %w", o.Config.UUID, err), v.Close())
		}
	}
	v.Configure(o.Config)
	return v, nil
}

// openMetadata opens the metadata file, or creates it. fresh means that there was no file and that
// none is needed, because this is the only replica.
func (v *Volume) openMetadata() (known core.Durable, fresh bool, err error) {
	id := v.o.Config.UUID
	v.meta, err = meta.Open(v.o.Path, id)
	if errors.Is(err, meta.ErrDamaged) {
		// Treat the replica as empty, so that it is resynced from the others. A volume with a
		// single replica does not depend on the metadata.
		v.log.Error("cannot read the replica's metadata; treating the replica as empty", zap.Error(err))
		if err := durable.Move(v.o.Path, v.o.Path+".damaged"); err != nil {
			return known, false, err
		}
		err = fs.ErrNotExist
	}
	if err == nil {
		if n := v.meta.Unreadable; n > 0 {
			v.log.Warn("cannot read parts of the dirty bitmaps of absent replicas; treating those ranges as dirty",
				zap.Int("sectors", n))
		}
		known = v.meta.Durable()
		if v.o.Marker.Found() {
			v.log.Warn("the previous process ended during a flush, so the replica may have lost unflushed writes")
			if err := v.meta.Apply(core.SyncInterrupted(&known)); err != nil {
				return known, false, errors.Join(err, v.meta.Close(false))
			}
			known = v.meta.Durable()
		}
		return v.addDoubtfulRanges(known), false, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return known, false, err
	}
	c := &v.o.Config
	fresh = len(c.ISR) == 1 && c.ISR[0] == v.o.Node && len(c.Others) == 0
	v.meta, err = meta.Create(v.o.Path, id)
	return known, fresh, err
}

// Configure supplies the volume record. Call it after every change, any number of times. A record
// that is not newer than the last one is ignored. Configure does not block.
func (v *Volume) Configure(cfg Config) {
	v.inbox.Lock()
	newer := v.inbox.cfg.UUID == "" || cfg.Epoch > v.inbox.cfg.Epoch
	if newer {
		v.inbox.cfg = cfg.Clone()
	}
	v.inbox.Unlock()
	if newer {
		notify(v.news)
	}
}

// Attest supplies the live worker process of each node, from the same cluster state as the last
// Configure or a newer one. All other processes are dead (SAFETY §1.15). A replica does not serve
// until its own process has been listed.
func (v *Volume) Attest(alive map[string]string) {
	v.inbox.Lock()
	news := v.inbox.alive == nil || !maps.Equal(alive, v.inbox.alive)
	v.inbox.alive = alive
	v.inbox.Unlock()
	if news {
		notify(v.news)
	}
}

// Recall supplies the data generations that the record stores for the in-sync replicas. Call it
// before the next Attest and with the same cluster state, because a replica must detect that its
// disk was rolled back before it may serve.
func (v *Volume) Recall(ages map[string]uint64) {
	v.inbox.Lock()
	news := !maps.Equal(ages, v.inbox.ages)
	v.inbox.ages = ages
	v.inbox.Unlock()
	if news {
		notify(v.news)
	}
}

// SuspendHandover sets whether the primary keeps the volume although the record prefers another
// replica. Call it before the Configure from the same cluster state.
func (v *Volume) SuspendHandover(on bool) {
	v.inbox.Lock()
	news := v.inbox.handoverSuspended != on
	v.inbox.handoverSuspended = on
	v.inbox.Unlock()
	if news {
		notify(v.news)
	}
}

// Resign sets whether this replica declines to be the primary. A primary then hands over to any in-sync replica.
func (v *Volume) Resign(on bool) {
	v.inbox.Lock()
	news := v.inbox.resigns != on
	v.inbox.resigns = on
	v.inbox.Unlock()
	if news {
		notify(v.news)
	}
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// control passes changes of the record to core.
func (v *Volume) control() {
	for {
		select {
		case <-v.run.Done():
			return
		case <-v.budgeted:
			v.event(func(env.Boot) {})
			continue
		case <-v.news:
		}
		v.inbox.Lock()
		cfg, alive, ages := v.inbox.cfg.Clone(), v.inbox.alive, v.inbox.ages
		suspended, resigns := v.inbox.handoverSuspended, v.inbox.resigns
		v.inbox.Unlock()
		if len(cfg.Members()) > 1 {
			v.leaveDirect()
		} else {
			v.mu.Lock()
			v.mu.others = false
			v.mu.Unlock()
		}
		v.event(func(now env.Boot) {
			v.mu.secondary = cfg.InSync(v.o.Node) && cfg.Primary != v.o.Node
			v.mu.m.SuspendHandover(suspended)
			v.mu.m.Resign(resigns)
			v.mu.m.Configure(cfg, now)
			v.mu.m.Recall(ages, now)
			if alive != nil {
				v.mu.m.Attest(alive, now)
			}
		})
		v.dial(&cfg)
	}
}

// event runs f under mu to deliver an event that is not on the I/O path to core.
func (v *Volume) event(f func(now env.Boot)) {
	now := v.o.Clock.Now()
	v.mu.Lock()
	defer v.release()
	if v.mu.closing {
		return
	}
	v.mu.m.UseFormat(v.o.ClusterFormat())
	v.mu.now = now
	f(now)
	v.admit(now)
	v.pump(nil)
	v.mu.now = 0
	v.updateState()
}

func (v *Volume) tick() {
	v.event(func(now env.Boot) {
		v.mu.wake = 0
		v.mu.m.Tick(now)
		v.sampleProgress(now)
	})
}

// pump carries out the work that core has ready. The caller holds mu. Store actions are appended to
// own up to its capacity, and the rest run in new goroutines. The caller must run the returned
// actions without mu and report their results.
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
			v.send(s, &r.Sends[i])
		}
	}
	for i := range r.Actions {
		a := &r.Actions[i]
		switch {
		case v.mu.closing:
		case a.Persist != nil:
			v.mu.persists = append(v.mu.persists, *a)
			notify(v.todo)
		case len(own) < cap(own):
			own = append(own, *a)
			v.mu.running++
		default:
			v.mu.running++
			go v.act(*a)
		}
	}
	for i := range r.CAS {
		c := r.CAS[i]
		if !v.mu.closing {
			v.wg.Go(func() { v.cas(c) })
		}
	}
	for _, a := range r.Answers {
		o := v.mu.ops[a.ID-1]
		v.mu.ops[a.ID-1] = nil
		v.mu.idle = append(v.mu.idle, int(a.ID-1))
		o.over, o.err, o.found = true, a.Err, finding{a.Differ, a.Hole, a.Replicas}
		if a.Cut != nil {
			v.cutting.Load().cut = a.Cut
		}
		v.o.Budget.End(o.began)
		o.loose = a.Err != nil || len(v.mu.leaving) > 0
		v.completeOp(o)
	}
	if v.resyncChanged() {
		v.wakeForBudget()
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
		v.updateState()
	}
	if r.Wake != 0 && (v.mu.wake == 0 || r.Wake < v.mu.wake) && !v.mu.closing && !v.mu.direct {
		now := v.mu.now
		if now == 0 {
			now = v.o.Clock.Now()
		}
		v.mu.wake = alignTick(r.Wake, now)
		v.mu.timer.Reset(max(0, v.mu.wake.Sub(now)))
	}
	return own
}

// send queues a message, which release sends. The caller holds mu.
func (v *Volume) send(s *stream, m *core.Send) {
	s.send(m)
	if !slices.Contains(v.mu.unsent, s) {
		v.mu.unsent = append(v.mu.unsent, s)
	}
}

// tickGrid is the interval of the moments at which all volumes tick. It equals the interval of their
// beacons, so that a worker with many idle volumes wakes up only once in that time.
var tickGrid = env.Boot(core.Options{}.WithDefaults().Beacon)

// alignTick returns the last moment of tickGrid up to due, or due if that moment has passed.
func alignTick(due, now env.Boot) env.Boot {
	if aligned := due / tickGrid * tickGrid; aligned > now {
		return aligned
	}
	return due
}

// completeOp wakes the caller that waits for an operation, or queues an asynchronous operation for
// release to report. The caller holds mu.
func (v *Volume) completeOp(o *op) {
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

// release unlocks mu and then does the work that must not run under it. It sends the queued
// messages and reports the completed operations.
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

// report passes the result of an asynchronous operation to its Ender.
func (v *Volume) report(o *op, now env.Boot) block.Ender {
	end := o.end
	_, err := v.result(o)
	end.Ended(err, now)
	return end
}

// reportLoose is like report, for an operation whose buffer must first be reclaimed from the
// streams, which may block.
func (v *Volume) reportLoose(o *op) {
	v.free(o)
	v.report(o, v.o.Clock.Now()).Told()
	v.mu.Lock()
	v.workDone()
	v.mu.Unlock()
}

// workDone records the end of a piece of work that Close waits for. The caller holds mu.
func (v *Volume) workDone() {
	if v.mu.running--; v.mu.running == 0 {
		v.mu.quiet.Broadcast()
	}
}

// begin submits an operation to core. It returns with mu held, unless there is an error.
func (v *Volume) begin(k core.Kind, p []byte, off, n int64, fl block.Flags, end block.Ender) (*op, error) {
	v.mu.Lock()
	if v.mu.closing {
		v.mu.Unlock()
		return nil, block.ErrClosed
	}
	o := opPool.Get().(*op)
	o.end, o.data = end, p
	if k != core.Verify && k != core.Holes {
		o.began = v.o.Budget.Begin()
	}
	id := len(v.mu.ops)
	if k := len(v.mu.idle); k > 0 {
		id = v.mu.idle[k-1]
		v.mu.idle = v.mu.idle[:k-1]
		v.mu.ops[id] = o
	} else {
		v.mu.ops = append(v.mu.ops, o)
	}
	// The time of the last event is sufficient, because the caller checks Valid afterward. Reading the
	// clock would cost a system call.
	v.mu.m.Submit(core.Op{ID: uint64(id + 1), Kind: k, Off: off, Len: n, Flags: uint8(fl), Data: p, Batched: true}, 0)
	return o, nil
}

// submit runs an operation and waits for its result. When it returns, p is no longer in use.
func (v *Volume) submit(k core.Kind, p []byte, off, n int64, fl block.Flags) (found finding, err error) {
	o, err := v.begin(k, p, off, n, fl, nil)
	if err != nil {
		return found, err
	}
	v.mu.m.Push()
	var one [1]core.Action
	own := v.pump(one[:0])
	for len(own) > 0 && !o.over {
		v.release()
		v.perform(own)
		own = v.pump(own[:0])
	}
	if len(own) > 0 {
		go v.act(own[0]) // belongs to another operation
	}
	o.waits = !o.over
	v.release()
	if o.waits {
		<-o.done
	}
	return v.result(o)
}

// free reclaims an operation's buffer from the streams.
func (v *Volume) free(o *op) {
	if o.loose && len(o.data) > 0 {
		v.takeBack(o.data)
	}
	o.loose = false
}

// result returns the outcome of an operation and releases its buffer to the owner.
func (v *Volume) result(o *op) (found finding, err error) {
	v.free(o)
	found, err = o.found, o.err
	*o = op{done: o.done}
	opPool.Put(o)
	if errors.Is(err, core.ErrNotServing) {
		err = fmt.Errorf("%w: %w", block.ErrFenced, err)
	}
	return found, err
}

// start submits an operation to core. A later push sends and executes it.
func (v *Volume) start(k core.Kind, p []byte, off, n int64, fl block.Flags, end block.Ender) {
	if _, err := v.begin(k, p, off, n, fl, end); err != nil {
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

// push sends the started requests to the peers and runs them on the local backing store.
func (v *Volume) push() {
	v.mu.Lock()
	v.mu.m.Push()
	v.mu.begun = v.pump(slices.Grow(v.mu.begun, 1))
	var some [16]core.Action
	own := append(some[:0], v.mu.begun...)
	clear(v.mu.begun)
	v.mu.begun = v.mu.begun[:0]
	v.release()
	v.runActionChain(own)
}

// allStreams returns the active streams and the dropped ones whose goroutines may still be running.
func (v *Volume) allStreams() []*stream {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Values(v.mu.streams)), maps.Keys(v.mu.leaving))
}

// takeBack waits until no stream references p.
func (v *Volume) takeBack(p []byte) {
	for _, s := range v.allStreams() {
		s.takeBack(p)
	}
}

// persister writes metadata updates. Updates that are queued together share one fsync.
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
			v.metaWrites.Lock()
			v.meta.AllowRecords = v.o.ClusterFormat() >= core.FormatWithLargeLogs
			err = v.meta.Apply(ps...)
			v.metaWrites.Unlock()
		}
		if err != nil {
			v.log.Error("cannot write the replica's metadata", zap.Error(err))
		}
		var released []core.Action
		v.event(func(now env.Boot) {
			for _, a := range as {
				v.mu.m.Done(a.ID, core.Result{Err: err}, now)
			}
			released = v.pump(make([]core.Action, 0, 64))
		})
		if len(released) > 0 { // these writes waited for the activity log, and are submitted together
			go v.runActionChain(released)
		}
	}
}

const retryRead = 200 * time.Millisecond

// cas requests a change of the record and reports the outcome to core.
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
		v.log.Info("request to change the volume's configuration failed", zap.String("request", c.Request),
			zap.Uint64("epoch", c.Epoch), zap.Error(err))
	}
	v.event(func(now env.Boot) { v.mu.m.Answered(c.Request, out, now) })
}

// refresh requests a read of the record that starts after this call. The caller holds mu.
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
		notify(v.news) // even if nothing changed, because core is waiting for the read
		if done {
			return
		}
	}
}

// Device returns the volume's block device for use on the primary. On other nodes, and while no
// replica may serve, its calls return block.ErrFenced. Volume.Close closes the device, so its user
// should not.
func (v *Volume) Device() block.Device { return v.dev }

// Valid returns nil if a session of this lease incarnation may send a status now, and otherwise
// ErrReset (SAFETY §1.2).
func (v *Volume) Valid(incarnation uint64, now env.Boot) error {
	if end := v.leaseEnd.Load(); incarnation == 0 || v.lease.Load() != incarnation || int64(now) >= end {
		return ErrReset
	}
	return nil
}

// Close stops the replica. It completes or fails all outstanding requests, flushes and closes the
// backing store, and records a clean shutdown for the next Open.
func (v *Volume) Close() error {
	v.mu.Lock()
	if v.mu.closing {
		v.mu.Unlock()
		return fmt.Errorf("close volume %s: %w", v.o.Config.UUID, block.ErrClosed)
	}
	v.mu.closing = true
	v.mu.Unlock()
	return v.finishClose()
}

// finishClose does the work of Close. The caller has set v.mu.closing, so nothing sets the timer again.
func (v *Volume) finishClose() error {
	v.mu.timer.Stop()
	v.lease.Store(0)
	v.dev.close()
	if v.o.Mesh != nil {
		v.o.Mesh.remove(v)
	}
	v.stop()
	v.dev.Push() // requests that were started but never pushed
	v.push()
	v.joining.Lock()   // no new streams from here on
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
	v.leaveBudget()
	for i, o := range v.mu.ops {
		if o != nil {
			v.mu.ops[i] = nil
			o.over, o.err, o.loose = true, block.ErrClosed, false
			v.completeOp(o)
		}
	}
	v.release()
	// Metadata updates that are still unwritten can be dropped, because they belong to changes that
	// were never acknowledged.
	err := v.o.Store.Flush(context.Background())
	if errors.Is(err, block.ErrReadOnly) {
		err = nil
	}
	if err != nil {
		v.mu.m.Unflushed(err, v.o.Clock.Now())
	}
	_ = v.meta.Apply(v.mu.m.Last()) // meta.Close returns any error
	err = errors.Join(err, v.meta.Close(err == nil), v.o.Store.Close(), v.o.Marker.Close())
	if err != nil {
		return fmt.Errorf("close volume %s: %w", v.o.Config.UUID, err)
	}
	return nil
}
