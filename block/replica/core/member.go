package core

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Member is one replica of a replicated volume. It is not safe for concurrent use. The runner calls
// its methods sequentially, and calls Ready after one or more of them. The now argument must never
// go backwards.
//
// The implementation is divided as follows: record.go handles changes to the volume record,
// promote.go promotion, write.go, flush.go and read.go I/O on the primary, secondary.go the
// secondaries, lease.go leases, resync.go resync, and verify.go verification. Each part of the state is
// declared in the file that implements it.
type Member struct {
	opts   Options // opts has the defaults applied
	format uint32  // format is the active cluster format; see UseFormat

	now             env.Boot // now is the time of the current event
	lastTick        env.Boot // lastTick is the time of the last Tick
	noTimeoutBefore env.Boot // noTimeoutBefore suspends peer timeouts after this process was paused

	out         [2]Ready // out holds two Readys, which are filled and returned alternately
	outIndex    int      // outIndex selects the Ready that is being filled
	needControl bool     // needControl makes settle run control before the event ends

	record        Config      // record is the newest volume record seen
	recordCurrent bool        // recordCurrent is set if the last Configure was as new as record
	pendingCAS    *casRequest // pendingCAS is the requested change of the record, or nil
	lastRequestID uint64      // lastRequestID numbers the CAS requests and the requests to peers

	installedConfig Config   // installedConfig is the configuration whose epoch is promised
	promised        uint64   // promised is the epoch below which requests are rejected
	pendingPromise  *promise // pendingPromise is the epoch that is being promised, or nil
	lineage         string   // lineage is the lineage that the local data belongs to

	attested    bool              // attested is set once Attest has listed this process
	firstAttest map[string]string // firstAttest is the first Attest's list; for mutation tests only

	peers            []*peer // peers lists the other replicas in order of discovery
	term             *term   // term is the current term as the primary, or nil
	leaseIncarnation uint64  // leaseIncarnation increases whenever this replica starts to serve

	ttl time.Duration // ttl is the duration of the lease that was last granted or received

	health       healthState       // health lists the impairments of the local replica
	ages         ages              // ages holds the data generations, which reveal a rollback
	actions      actionTable       // actions tracks the Actions that the runner is performing
	tasks        taskQueue         // tasks orders the operations in progress
	writes       writeState        // writes tracks the writes that a replica may be missing
	secondary    secondaryState    // secondary is the state of following a primary
	promotion    promotionState    // promotion decides when to request the primary role
	resync       resyncState       // resync tracks what the absent replicas are missing
	verification verificationState // verification is the state of comparing the replicas
	disks        diskComparison    // disks is the state of comparing the latencies of the replicas
}

// actionTable tracks the Actions that were passed to the runner and are not done yet.
type actionTable struct {
	jobs       []job   // jobs has one slot for each Action; the Action's ID contains the index
	freeSlots  []int32 // freeSlots lists the unused indexes of jobs
	writing    int     // writing is the number of Actions that modify the backing store
	persisting int     // persisting is the number of Actions that update the configuration or a dirty map

	progress progress // progress summarizes the completed Actions
}

// peer is another replica of the volume.
type peer struct {
	node, incarnation string
	bit               uint64
	up                bool
	hasStatus         bool // its status has been received
	status            Message
	statusCurrent     bool // the status arrived after this replica last announced its own

	// The remaining fields are used by the primary.
	mode       peerMode
	since      env.Boot
	failed     bool // was dropped in this term
	reason     string
	retryAt    env.Boot
	granted    uint64         // last beacon that it acknowledged
	resync     *resyncAttempt // resync in progress, or nil
	barrier    uint64         // last write sent before the peer entered mode joining
	finishing  bool           // finishResync has started sending the dirty maps and the flush
	ready      bool           // may be added to the in-sync set
	done       int64
	sent       int64
	agesRev    uint64 // revision of the ages last sent to it (age.go)
	rolledBack bool   // it returned rolled back
	ageless    bool   // it does not track its age
	age        uint64 // age that its process reported in a grant

	contestedUntil env.Boot // until when its removal is contested (contest.go)
	refusedUntil   env.Boot // contestedUntil at the last refusal of a CAS

	repaired int64 // bytes on the peer that a verification has replaced

	ttl      time.Duration  // duration of its last grant
	progress progress       // its responses to writes and requests (stall.go)
	disk     diskRecord     // the latencies that it reports (slowdisk.go)
	failures resyncFailures // its failed resyncs (backoff.go)
}

// peerMode is the state of a peer from the primary's point of view.
type peerMode uint8

const (
	away       peerMode = iota // receives nothing
	installing                 // is promising the epoch
	following                  // receives every write, but its acks are not required
	joining                    // its acks are required, but it is not yet in the in-sync set
	inSync
)

// job is an Action in progress.
type job struct {
	gen     uint32
	used    bool
	writes  bool
	durable bool // see isDurable
	kind    Kind
	meta    bool     // it counts in actionTable.persisting
	at      env.Boot // start time, or a later time for slow Actions (stall.go)
	t       *task
	done    func(*Member, *task, Result) // used for tasks, to avoid a closure per write
	then    func(Result)
}

const self = 1 // this replica's bit in a set of replicas

// New creates a replica from its stored metadata. The replica does nothing until the first
// Configure.
func New(o Options, d Durable, now env.Boot) *Member {
	o = o.WithDefaults()
	m := &Member{
		opts:            o,
		now:             now,
		ttl:             o.TTL,
		lastTick:        now,
		installedConfig: d.Config.Clone(),
		promised:        d.Promised,
		lineage:         d.Lineage,
		writes:          writeState{commit: d.Commit},
		promotion:       promotionState{primarySeenAt: now},
		resync:          resyncState{dirtyMaps: map[string]*dirtyMap{}, window: 1 << 20},
	}
	m.writes.log.init(d.ExtentShift)
	m.health.blank = d.Boot == "" && !o.New
	m.ages.init(d, o.Node)
	// The extents in the activity log may differ from the other replicas at unknown offsets. Each
	// extent is therefore entirely in doubt, and is marked dirty for every absent replica.
	for _, id := range d.Active {
		m.writes.log.extents[id] = &extent{id: id, durable: true}
	}
	m.markLogInDoubt(d.Config.Size)
	m.markInDoubt(d.Unsure)
	m.writes.unsure = len(d.Unsure) > 0
	m.promotion.yields = len(m.writes.log.extents)<<m.writes.log.shift > m.opts.ShortLog && d.Config.Primary == o.Node &&
		len(d.Config.ISR) > 1
	for _, x := range d.Dirty {
		t := &dirtyMap{since: x.Since}
		for w, b := range x.Map {
			t.setWord(int64(w), b)
		}
		t.markAll(m.writes.doubts)
		m.resync.dirtyMaps[x.Peer] = t
	}
	if !mutation.Off(mutation.ReplicaRemembersLease) {
		m.ttl = max(m.ttl, d.GrantedTTL)
	}
	for _, h := range d.Granted {
		m.secondary.grants = append(m.secondary.grants, grant{Holder: h, last: now, ttl: m.ttl})
	}
	if mutation.Off(mutation.ReplicaRemembersGrants) {
		m.secondary.grants, m.promotion.primarySeenAt = nil, 0
	}
	// If the node may have lost power, or a flush failed, unflushed writes may be missing from this
	// replica alone. An empty activity log shows that there were no such writes (SAFETY §1.20).
	m.health.suspect = d.MayHaveLostWrites(o.Boot) && !o.Sync && len(d.Active) > 0 &&
		!mutation.Off(mutation.ReplicaSuspects)
	if !m.health.suspect && !m.health.blank {
		m.persist(&Persist{Boot: o.Boot, Sync: true}, nil)
	}
	if m.health.blank {
		m.discardSnapshots()
	}
	m.health.announced = m.statusFlags()
	return m
}

// advanceClock advances the clock at the start of an event.
func (m *Member) advanceClock(now env.Boot) { m.now = max(m.now, now) }

// Attest supplies the live worker process of each node. Call it after Configure, with data from the
// same cluster state or a newer one. All other processes of these nodes are dead, which ends their
// leases (SAFETY §1.15).
//
// A replica does not request promotion until Attest has listed its own process. Otherwise its
// incarnation could appear in the record before another replica knows that it is alive.
func (m *Member) Attest(alive map[string]string, now env.Boot) {
	m.advanceClock(now)
	m.attested = m.attested || alive[m.opts.Node] == m.opts.Incarnation
	if m.attested && m.promotion.yields { // only now can the others know that the old process is dead
		m.promotion.yields, m.promotion.notBefore = false, m.now.Add(yieldTime)
	}
	if m.recordCurrent {
		m.attest(alive)
	}
	m.needControl = true
	m.runPending()
}

// FormatWithHoles is the first cluster format in which replicas query each other for holes and
// report ErrPartialWrite as such. A replica that does not know this format responds as before.
const FormatWithHoles = 3

// UseFormat sets the active cluster format. The replica sends nothing that was added in a later
// format.
func (m *Member) UseFormat(format uint32) { m.format = format }

// Connected reports that a stream to a peer's worker process has opened. Any older stream to the
// same node must already be closed, and everything accepted from it is by then in the store or
// discarded.
func (m *Member) Connected(node, incarnation string, now env.Boot) {
	m.advanceClock(now)
	p := m.peer(node)
	m.disconnected(p)
	if p.incarnation != incarnation && p.failures.count >= FailingResync {
		p.failures, p.retryAt = resyncFailures{}, 0 // an operator may have repaired the node
	}
	p.up, p.incarnation, p.hasStatus, p.age = true, incarnation, false, 0
	m.sendStatus(p)
	m.needControl = true
	m.runPending()
}

// Disconnected reports that the stream to node has closed. Unacknowledged messages are lost.
func (m *Member) Disconnected(node string, now env.Boot) {
	m.advanceClock(now)
	m.disconnected(m.peer(node))
	m.runPending()
}

func (m *Member) disconnected(p *peer) {
	if !p.up {
		return
	}
	p.up, p.hasStatus = false, false
	m.dropPeer(p, "the replication connection was closed", 0)
	if m.secondary.primary == p {
		// Writes from this stream that have not yet reached the store must not be applied after
		// newer writes from the next stream (SAFETY §1.10).
		m.secondary.primary, m.secondary.deferred = nil, nil
		if m.pendingPromise != nil && m.pendingPromise.from == p {
			m.pendingPromise = nil
		}
		m.cancelTasks()
	}
	m.needControl = true
}

// Receive processes a message from a peer. Core owns msg.Data until Done is called for the Action
// that carries the data.
func (m *Member) Receive(node string, msg *Message, now env.Boot) {
	m.advanceClock(now)
	if p := m.peer(node); p.up {
		if m.pendingPromise != nil && m.pendingPromise.from == p && msg.Type != MsgRefuse {
			m.secondary.deferred = append(m.secondary.deferred, *msg)
			m.grantWhileDraining(p, msg)
		} else {
			m.receive(p, msg)
		}
	}
	m.runPending()
}

func (m *Member) receive(p *peer, msg *Message) {
	switch msg.Type {
	case MsgWrite:
		m.handleWrite(p, msg)
	case MsgAck:
		m.handleAck(p, msg)
	case MsgBeacon:
		m.handleBeacon(p, msg)
	case MsgGrant:
		m.handleGrant(p, msg)
	case MsgAsk:
		m.handleAsk(p, msg)
	case MsgTell:
		m.handleTell(p, msg)
	case MsgInstall:
		m.handleInstall(p, msg)
	case MsgInstalled:
		m.handleInstalled(p, msg)
	case MsgMap:
		m.handleMap(p, msg)
	case MsgStatus:
		again := p.hasStatus && p.status.Flags != msg.Flags
		p.hasStatus, p.statusCurrent, p.status, m.needControl = true, true, *msg, true
		if again {
			m.sendStatus(p) // so that the peer compares itself with this replica's current state
		}
	case MsgRefuse:
		// The peer has promised a newer epoch. Read the record to find its primary.
		if msg.Epoch > m.record.Epoch {
			m.ready().Refresh = true
		}
	case MsgRelease:
		if m.secondary.primary == p && msg.Epoch == m.installedConfig.Epoch {
			m.handleCommit(msg)
			m.handleRelease(p, msg)
		}
	}
}

// Submit starts an operation. Its Answer appears in the next or a later Ready. The time now may be
// that of an earlier event, or 0. The caller must check Valid before it passes an Answer on.
func (m *Member) Submit(op Op, now env.Boot) {
	m.advanceClock(now)
	if m.term == nil || m.term.phase != serving || !m.hasLease() {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: op.ID, Err: ErrNotServing})
		m.runPending()
		return
	}
	if err := m.checkMinimum(op.Kind); err != nil {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: op.ID, Err: err})
		return
	}
	if op.Len > MaxLen && op.Kind != Holes {
		m.ready().Answers = append(m.ready().Answers,
			Answer{ID: op.ID, Err: fmt.Errorf("operation of %d bytes is too large: the limit is %d", op.Len, MaxLen)})
		return
	}
	if op.Kind == Flush {
		m.submitFlush(&op)
		m.runPending()
		return
	}
	t := m.newTask()
	t.kind, t.flags, t.data, t.op = op.Kind, op.Flags, op.Data, op.ID
	t.off, t.end = op.Off, op.Off+op.Len
	switch {
	case op.Kind == Snap:
		m.startSnap(t)
	case op.Len == 0:
		m.answer(t, nil)
	case op.Kind == Read:
		m.startRead(t)
	case op.Kind == Verify:
		t.run = (*Member).verify
		m.lock(t)
	case op.Kind == Holes:
		t.run = (*Member).findCommonHole
		m.lock(t)
	default:
		t.excl = true
		t.run = (*Member).admitWrite
		m.lock(t)
	}
	m.runPending()
}

// Done reports the result of an Action.
func (m *Member) Done(id uint64, r Result, now env.Boot) {
	m.advanceClock(now)
	i := int(uint32(id)) - 1
	if i < 0 || i >= len(m.actions.jobs) || m.actions.jobs[i].gen != uint32(id>>32) || !m.actions.jobs[i].used {
		return
	}
	if r.Err != nil && m.actions.jobs[i].kind != Flush && errors.Is(r.Err, ErrUnflushed) &&
		!mutation.Off(mutation.ReplicaCountsSyncs) {
		m.Unflushed(r.Err, now) // the callback would assume that only this Action failed
	}
	j := m.actions.jobs[i]
	m.actions.jobs[i] = job{gen: j.gen + 1}
	m.actions.freeSlots = append(m.actions.freeSlots, int32(i))
	m.actions.progress.complete(j.at, m.now)
	m.recordOwnLatency(&j, &r)
	if j.writes {
		if !j.durable || r.Err != nil {
			m.markUnflushed()
		}
		if m.actions.writing--; m.actions.writing == 0 && m.pendingPromise != nil {
			m.needControl = true
		}
	}
	if j.meta {
		m.actions.persisting--
	}
	switch {
	case j.t != nil:
		j.t.inStore = false
		j.done(m, j.t, r)
	case j.then != nil:
		j.then(r)
	}
	m.runPending()
}

// Tick advances time. Call it at Ready.Wake or earlier. A late call only reduces availability.
func (m *Member) Tick(now env.Boot) {
	m.advanceClock(now)
	m.needControl = true
	m.checkTimeouts()
	m.compareDisks()
	m.runPending()
}

// SetResync limits the bytes in flight for the resync of replicas outside the in-sync set. A
// nonzero window allows at least one ChunkSize, and 0 pauses the resync. The runner lowers the
// limit while hosts or other resyncs need the disks.
func (m *Member) SetResync(window int64, now env.Boot) {
	m.advanceClock(now)
	m.resync.window, m.needControl = window, true
	m.runPending()
}

// runPending runs all work that an event has unblocked.
func (m *Member) runPending() {
	for {
		for i := 0; i < len(m.tasks.runnable); i++ {
			if t := m.tasks.runnable[i]; !t.canceled {
				t.run(m, t)
			}
		}
		clear(m.tasks.runnable)
		m.tasks.runnable = m.tasks.runnable[:0]
		m.persistNewExtents()
		if !m.needControl {
			return
		}
		m.needControl = false
		m.control()
	}
}

// control runs all work that is not on the I/O path.
func (m *Member) control() {
	if m.health.temporary && m.term == nil && !m.hasLateAction() &&
		(!m.record.InSync(m.opts.Node) || m.health.flushErr == nil && m.now >= m.health.failedAt.Add(failedPeerDelay)) {
		// Any write that this replica is missing is in the peers' dirty maps, was never
		// acknowledged, or is in its own activity log.
		if m.health.flushErr != nil {
			m.markLogInDoubt(m.installedConfig.Size)
			m.health.suspect = true
		}
		m.health.failure, m.health.temporary, m.health.flushErr = "", false, nil
	}
	m.announceStatus()
	m.detectOwnRollback()
	m.persistPromise()
	m.maybeRequestPromotion()
	if m.term != nil {
		m.advanceTerm()
	}
	m.rescaleLog()
	m.evictExtents()
	m.increaseAge()
	m.persistAges()
	m.publishAges()
}

// Ready returns the pending work.
func (m *Member) Ready() Ready {
	r := m.out[m.outIndex]
	r.Wake = m.nextWakeup()
	m.outIndex ^= 1
	n := &m.out[m.outIndex]
	clear(n.Sends)
	clear(n.Actions)
	*n = Ready{Sends: n.Sends[:0], Actions: n.Actions[:0], CAS: n.CAS[:0], Answers: n.Answers[:0], Drop: n.Drop[:0]}
	return r
}

func (m *Member) ready() *Ready { return &m.out[m.outIndex] }

// Valid reports whether a command status may be sent now under the given lease incarnation (SAFETY
// §1.2).
func (m *Member) Valid(lease uint64, now env.Boot) bool {
	return m.term != nil && m.term.phase >= serving && lease == m.leaseIncarnation && now < m.term.leaseEnd
}

const never = env.Boot(math.MaxInt64)

func (m *Member) send(p *peer, msg Message) {
	if p.up {
		if msg.Commit.Epoch != 0 {
			msg.Ranges = m.changedAges(p)
		}
		m.ready().Sends = append(m.ready().Sends, Send{To: p.node, Msg: msg})
	}
}

// startAction allocates a job slot for an Action and queues the Action for the runner.
func (m *Member) startAction(a Action, j job) {
	var i int
	if n := len(m.actions.freeSlots); n > 0 {
		i = int(m.actions.freeSlots[n-1])
		m.actions.freeSlots = m.actions.freeSlots[:n-1]
	} else {
		i = len(m.actions.jobs)
		m.actions.jobs = append(m.actions.jobs, job{})
	}
	j.gen, j.used, j.at = m.actions.jobs[i].gen, true, max(j.at, m.now)
	if a.Kind == Grow {
		j.at = never // no timeout
	}
	j.writes = a.Kind == Write || a.Kind == Zero || a.Kind == Unmap || a.Kind == Snap || a.Kind == DiscardSnaps ||
		a.Kind == Offer
	j.kind, j.durable = a.Kind, isDurable(a.Kind, a.Flags)
	if j.writes {
		m.actions.writing++
	}
	if p := a.Persist; p != nil && (p.Config != nil || len(p.Mark)+len(p.Forget) > 0) {
		j.meta = true
		m.actions.persisting++
	}
	m.actions.jobs[i] = j
	a.ID = uint64(j.gen)<<32 | uint64(i+1)
	m.ready().Actions = append(m.ready().Actions, a)
}

func (m *Member) runAction(a Action, then func(Result)) { m.startAction(a, job{then: then}) }

// runTaskAction runs an Action for a task. The task's data is in use until the Action is done.
func (m *Member) runTaskAction(a Action, t *task, done func(*Member, *task, Result)) {
	t.inStore = true
	m.startAction(a, job{t: t, done: done})
}

func (m *Member) persist(p *Persist, then func(Result)) {
	then = m.addAges(p, then)
	m.runAction(Action{Persist: p}, then)
}

func (m *Member) newTask() *task {
	if n := len(m.tasks.pool); n > 0 {
		t := m.tasks.pool[n-1]
		m.tasks.pool = m.tasks.pool[:n-1]
		return t
	}
	return &task{}
}

// freeTask returns a task to the pool. No references to it may remain.
func (m *Member) freeTask(t *task) {
	after := t.after[:0]
	*t = task{span: span{after: after}}
	if len(m.tasks.pool) < 1024 {
		m.tasks.pool = append(m.tasks.pool, t)
	}
}

func (m *Member) lock(t *task) {
	if m.tasks.locks.add(t) {
		m.tasks.runnable = append(m.tasks.runnable, t)
	}
}

func (m *Member) unlock(t *task) { m.tasks.runnable = m.tasks.locks.drop(t, m.tasks.runnable) }

func (m *Member) answer(t *task, err error) {
	if t.op != 0 {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: t.op, Err: err, Cut: t.cut})
		t.op = 0
	}
	for _, id := range t.joined {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: id, Err: err})
	}
	t.joined = nil
}

// cancelTasks cancels all tasks. Actions that have already reached the store are awaited where it
// matters (persistPromise), and their Ops are answered once their buffers are no longer in use.
func (m *Member) cancelTasks() {
	end := func(t *task) {
		t.canceled = true
		if !t.inStore {
			m.answer(t, ErrNotServing)
		}
	}
	each(m.tasks.locks.root, end)
	m.tasks.locks = rangeLocks{rnd: m.tasks.locks.rnd}
	clear(m.tasks.runnable)
	m.tasks.runnable = m.tasks.runnable[:0]
	clear(m.writes.log.delayed)
	m.writes.log.delayed = m.writes.log.delayed[:0]
	if tm := m.term; tm != nil {
		for _, t := range tm.window[tm.head:] {
			end(t)
		}
		for _, t := range tm.flushes.running {
			end(t)
		}
		if tm.flushes.next != nil {
			end(tm.flushes.next)
		}
		for _, t := range tm.reads {
			end(t)
		}
		if tm.snap != nil {
			end(tm.snap)
		}
	}
}

// failTemporarily gives the volume up to another replica. This replica becomes usable again once
// the others have continued without it.
func (m *Member) failTemporarily(why string) {
	m.health.failure, m.health.temporary, m.health.failedAt, m.needControl = why, true, m.now, true
}

// fail marks this replica as failed. Once a store has failed a write or a flush, its later
// successes cannot be trusted.
func (m *Member) fail(what string, err error) {
	if m.health.failure == "" || m.health.temporary && !noSpace(err) {
		m.health.failure, m.health.temporary, m.health.failedAt = fmt.Sprintf("%s: %v", what, err), noSpace(err), m.now
		if m.term == nil && m.secondary.primary != nil {
			// Notify the primary now, even if it has no request outstanding. It must drop this
			// replica, because the next process on this node will not know about the failure.
			m.send(m.secondary.primary, Message{Type: MsgInstalled, Epoch: m.installedConfig.Epoch, Err: m.health.failure})
		}
	}
	m.needControl = true
}

func (m *Member) peer(node string) *peer {
	for _, p := range m.peers {
		if p.node == node {
			return p
		}
	}
	p := &peer{node: node, bit: self << (len(m.peers) + 1)}
	m.peers = append(m.peers, p)
	return p
}

// replicaBits returns the bit set for the given replicas.
func (m *Member) replicaBits(nodes []string) uint64 {
	var b uint64
	for _, n := range nodes {
		if n == m.opts.Node {
			b |= self
		} else {
			b |= m.peer(n).bit
		}
	}
	return b
}
