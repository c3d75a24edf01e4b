package core

import (
	"errors"
	"fmt"
	"math"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
)

// Member is one replica of a replicated volume. It is not safe for concurrent use. The runner calls
// its methods sequentially, and calls Ready after one or more of them. The now argument must never
// go backwards.
//
// The implementation is divided as follows: record.go handles changes to the volume record,
// promote.go promotion, write.go and read.go I/O on the primary, replica.go the secondaries,
// lease.go leases, and rejoin.go resync.
type Member struct {
	o    Options
	now  env.Boot
	out  [2]Ready // filled and returned alternately
	turn int
	ctl  bool // control needs to run

	rec      Config // newest record seen
	inst     Config // installed configuration, whose epoch is promised
	promised uint64
	lineage  string
	named    bool   // Attest has listed this process
	current  bool   // the last Configure was as new as rec
	format   uint32 // see UseFormat

	// State of the local data.
	broken string // why the store or metadata failed; only a new process recovers
	// full means that broken is temporary. It clears once the other replicas have continued without
	// this one, or have had time to do so.
	full     bool
	fullAt   env.Boot
	lossy    error // flush error; data may be lost even if later flushes succeed
	unlogged error // activity log write error; no more extents can be added
	blank    bool  // the replica is unexpectedly empty
	suspect  bool  // see State
	said     uint8 // flags last sent to the peers
	commit   LSN
	act      activity
	ring     ring
	doubts   []Range
	maps     map[string]*dirty
	ages     ages
	repaired int64
	judge    judge // state of the running verification

	// Operations in progress.
	jobs    []job
	idle    []int32 // free slots in jobs
	writing int     // number of Actions that modify the store
	locks   locks
	ripe    []*task // tasks that hold their range lock and are ready to run
	pool    []*task

	peers  []*peer // in order of discovery
	prim   *peer   // the primary that this replica follows, while its stream is open
	shut   *promise
	held   []Message // messages from prim that wait for an Install to complete
	grants []grant

	heard    env.Boot // when a primary was last seen
	gone     bool     // the primary's process is dead (Attest)
	released *Message // the primary's MsgRelease, if any
	bidAt    env.Boot // earliest time to request promotion
	spent    uint64   // highest epoch in which this process acted as the primary
	ask      *ask
	asked    uint64 // counter for request IDs

	term    *term
	lease   uint64
	window  int64
	again   env.Boot          // earliest time to retry a handover that was not accepted
	handed  bool              // this replica has handed the volume over
	lived   map[string]string // argument of the first Attest; for mutation tests only
	stray   []Range           // ranges copied by any resync; for mutation tests only
	patient env.Boot          // no peer times out before this time
	ticked  env.Boot
}

// peer is another replica of the volume.
type peer struct {
	node, inc string
	bit       uint64
	up        bool
	hello     bool // its status has been received
	status    Message
	fresh     bool // the status arrived after this replica last announced its own

	// The remaining fields are used by the primary.
	mode    mode
	since   env.Boot
	failed  bool // was dropped in this term
	why     string
	retry   env.Boot
	granted uint64  // last beacon that it acknowledged
	sync    *resync // resync in progress, or nil
	barrier uint64  // last write sent before the peer entered mode counted
	handed  bool    // admit has started sending the dirty maps and the flush
	ready   bool    // may be added to the in-sync set
	done    int64
	sent    int64
	ages    uint64 // revision of the ages last sent to it (age.go)
	old     bool   // it returned rolled back
	ageless bool   // it does not track its age
	age     uint64 // age that its process reported in a grant

	repaired int64 // bytes on the peer that a verification has replaced
}

// mode is the state of a peer from the primary's point of view.
type mode uint8

const (
	away       mode = iota // receives nothing
	installing             // is promising the epoch
	following              // receives every write, but its acks are not required
	counted                // its acks are required, but it is not yet in the in-sync set
	inSync
)

// job is an Action in progress.
type job struct {
	gen    uint32
	used   bool
	writes bool
	flush  bool
	at     env.Boot // start time, or a later time for slow Actions (stall.go)
	t      *task
	done   func(*Member, *task, Result) // used for tasks, to avoid a closure per write
	then   func(Result)
}

const self = 1 // this replica's bit in a set of replicas

// New creates a replica from its stored metadata. The replica does nothing until the first
// Configure.
func New(o Options, d Durable, now env.Boot) *Member {
	o = o.WithDefaults()
	m := &Member{o: o, now: now, ticked: now, heard: now, maps: map[string]*dirty{}, window: 1 << 20,
		promised: d.Promised, lineage: d.Lineage, inst: d.Config.Clone(), commit: d.Commit}
	m.act.init()
	m.blank = d.Boot == "" && !o.New
	m.ages.init(d, o.Node)
	// The extents in the activity log may differ from the other replicas at unknown offsets. Each
	// extent is therefore entirely in doubt, and is marked dirty for every absent replica.
	for _, id := range d.Active {
		m.act.at[id] = &extent{id: id, durable: true}
	}
	m.doubtLog(d.Config.Size)
	m.mistrust(d.Unsure)
	for _, x := range d.Dirty {
		t := &dirty{since: x.Since}
		for w, b := range x.Map {
			for i := range 64 {
				if b&(1<<i) != 0 {
					t.set(int64(w*64 + i))
				}
			}
		}
		t.markAll(m.doubts)
		m.maps[x.Peer] = t
	}
	for _, h := range d.Granted {
		m.grants = append(m.grants, grant{Holder: h, last: now})
	}
	if mutation.Off(mutation.ReplicaRemembersGrants) {
		m.grants, m.heard = nil, 0
	}
	// If the node may have lost power, or a flush failed, unflushed writes may be missing from this
	// replica alone. An empty activity log shows that there were no such writes (SAFETY §1.20).
	m.suspect = d.MayHaveLostWrites(o.Boot) && !o.Sync && len(d.Active) > 0 && !mutation.Off(mutation.ReplicaSuspects)
	if !m.suspect && !m.blank {
		m.persist(&Persist{Boot: o.Boot, Sync: true}, nil)
	}
	m.said = m.flags()
	return m
}

// at advances the clock at the start of an event.
func (m *Member) at(now env.Boot) { m.now = max(m.now, now) }

// Attest supplies the live worker process of each node. Call it after Configure, with data from the
// same cluster state or a newer one. All other processes of these nodes are dead, which ends their
// leases (SAFETY §1.15).
//
// A replica does not request promotion until Attest has listed its own process. Otherwise its
// incarnation could appear in the record before another replica knows that it is alive.
func (m *Member) Attest(alive map[string]string, now env.Boot) {
	m.at(now)
	m.named = m.named || alive[m.o.Node] == m.o.Incarnation
	if m.current {
		m.attest(alive)
	}
	m.ctl = true
	m.settle()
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
	m.at(now)
	p := m.peer(node)
	m.disconnected(p)
	p.up, p.inc, p.hello, p.age = true, incarnation, false, 0
	m.greet(p)
	m.ctl = true
	m.settle()
}

// Disconnected reports that the stream to node has closed. Unacknowledged messages are lost.
func (m *Member) Disconnected(node string, now env.Boot) {
	m.at(now)
	m.disconnected(m.peer(node))
	m.settle()
}

func (m *Member) disconnected(p *peer) {
	if !p.up {
		return
	}
	p.up, p.hello = false, false
	m.lose(p, "its stream ended", 0)
	if m.prim == p {
		// Writes from this stream that have not yet reached the store must not be applied after
		// newer writes from the next stream (SAFETY §1.10).
		m.prim, m.held = nil, nil
		if m.shut != nil && m.shut.from == p {
			m.shut = nil
		}
		m.abandon()
	}
	m.ctl = true
}

// Receive processes a message from a peer. Core owns msg.Data until Done is called for the Action
// that carries the data.
func (m *Member) Receive(node string, msg *Message, now env.Boot) {
	m.at(now)
	if p := m.peer(node); p.up {
		if m.shut != nil && m.shut.from == p && msg.Type != MsgRefuse {
			m.held = append(m.held, *msg)
		} else {
			m.receive(p, msg)
		}
	}
	m.settle()
}

func (m *Member) receive(p *peer, msg *Message) {
	switch msg.Type {
	case MsgWrite:
		m.takeWrite(p, msg)
	case MsgAck:
		m.acked(p, msg)
	case MsgBeacon:
		m.takeBeacon(p, msg)
	case MsgGrant:
		m.granted(p, msg)
	case MsgAsk:
		m.takeAsk(p, msg)
	case MsgTell:
		m.told(p, msg)
	case MsgInstall:
		m.takeInstall(p, msg)
	case MsgInstalled:
		m.installed(p, msg)
	case MsgMap:
		m.takeMap(p, msg)
	case MsgStatus:
		again := p.hello && p.status.Flags != msg.Flags
		p.hello, p.fresh, p.status, m.ctl = true, true, *msg, true
		if again {
			m.greet(p) // so that the peer compares itself with this replica's current state
		}
	case MsgRefuse:
		// The peer has promised a newer epoch. Read the record to find its primary.
		if msg.Epoch > m.rec.Epoch {
			m.ready().Refresh = true
		}
	case MsgRelease:
		if m.prim == p && msg.Epoch == m.inst.Epoch {
			m.takeCommit(msg)
			m.release(p, msg)
		}
	}
}

// Submit starts an operation. Its Answer appears in the next or a later Ready. The time now may be
// that of an earlier event, or 0, because no Answer depends on it.
func (m *Member) Submit(op Op, now env.Boot) {
	m.at(now)
	if m.term == nil || m.term.phase != serving || !m.leased() {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: op.ID, Err: ErrNotServing})
		m.settle()
		return
	}
	if op.Len > MaxLen {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: op.ID, Err: fmt.Errorf("operation of %d bytes: at most %d", op.Len, MaxLen)})
		return
	}
	t := m.task()
	t.kind, t.flags, t.data, t.op = op.Kind, op.Flags, op.Data, op.ID
	t.off, t.end = op.Off, op.Off+op.Len
	switch {
	case op.Kind == Flush:
		m.flush(t)
	case op.Len == 0:
		m.answer(t, nil)
	case op.Kind == Read:
		t.run = (*Member).read
		m.lock(t)
	case op.Kind == Verify:
		t.run = (*Member).verify
		m.lock(t)
	default:
		t.excl = true
		t.run = (*Member).write
		m.lock(t)
	}
	m.settle()
}

// Done reports the result of an Action.
func (m *Member) Done(id uint64, r Result, now env.Boot) {
	m.at(now)
	i := int(uint32(id)) - 1
	if i < 0 || i >= len(m.jobs) || m.jobs[i].gen != uint32(id>>32) || !m.jobs[i].used {
		return
	}
	if r.Err != nil && !m.jobs[i].flush && errors.Is(r.Err, ErrUnflushed) && !mutation.Off(mutation.ReplicaCountsSyncs) {
		m.Unflushed(r.Err, now) // the callback would assume that only this Action failed
	}
	j := m.jobs[i]
	m.jobs[i] = job{gen: j.gen + 1}
	m.idle = append(m.idle, int32(i))
	if j.writes {
		if m.writing--; m.writing == 0 && m.shut != nil {
			m.ctl = true
		}
	}
	switch {
	case j.t != nil:
		j.t.inStore = false
		j.done(m, j.t, r)
	case j.then != nil:
		j.then(r)
	}
	m.settle()
}

// Tick advances time. Call it at Ready.Wake or earlier. A late call only reduces availability.
func (m *Member) Tick(now env.Boot) {
	m.at(now)
	m.ctl = true
	m.clock()
	m.settle()
}

// SetResync limits the bytes in flight for the resync of replicas outside the in-sync set. A
// nonzero window allows at least one ChunkSize, and 0 pauses the resync. The runner lowers the
// limit while there is foreground load.
func (m *Member) SetResync(window int64, now env.Boot) {
	m.at(now)
	m.window, m.ctl = window, true
	m.settle()
}

// settle runs all work that an event has unblocked.
func (m *Member) settle() {
	for {
		for i := 0; i < len(m.ripe); i++ {
			if t := m.ripe[i]; !t.dead {
				t.run(m, t)
			}
		}
		clear(m.ripe)
		m.ripe = m.ripe[:0]
		m.enter()
		if !m.ctl {
			return
		}
		m.ctl = false
		m.control()
	}
}

// control runs all work that is not on the I/O path.
func (m *Member) control() {
	if m.full && m.term == nil && !m.stalls() && (!m.rec.InSync(m.o.Node) || m.lossy == nil && m.now >= m.fullAt.Add(pause)) {
		// Any write that this replica is missing is in the peers' dirty maps, was never
		// acknowledged, or is in its own activity log.
		if m.lossy != nil {
			m.doubtLog(m.inst.Size)
			m.suspect = true
		}
		m.broken, m.full, m.lossy = "", false, nil
	}
	m.announce()
	m.reckon()
	m.keepPromise()
	m.consider()
	if m.term != nil {
		m.lead()
	}
	m.leave()
	m.turnOlder()
	m.save()
	m.register()
}

// Ready returns the pending work.
func (m *Member) Ready() Ready {
	r := m.out[m.turn]
	r.Wake = m.wake()
	m.turn ^= 1
	n := &m.out[m.turn]
	clear(n.Sends)
	clear(n.Actions)
	*n = Ready{Sends: n.Sends[:0], Actions: n.Actions[:0], CAS: n.CAS[:0], Answers: n.Answers[:0], Drop: n.Drop[:0]}
	return r
}

func (m *Member) ready() *Ready { return &m.out[m.turn] }

// Valid reports whether a command status may be sent now under the given lease incarnation (SAFETY
// §1.2).
func (m *Member) Valid(lease uint64, now env.Boot) bool {
	return m.term != nil && m.term.phase >= serving && lease == m.lease && now < m.term.lease
}

const never = env.Boot(math.MaxInt64)

func (m *Member) send(p *peer, msg Message) {
	if p.up {
		if msg.Commit.Epoch != 0 {
			msg.Ranges = m.news(p)
		}
		m.ready().Sends = append(m.ready().Sends, Send{To: p.node, Msg: msg})
	}
}

// begin allocates a job slot for an Action and queues the Action for the runner.
func (m *Member) begin(a Action, j job) {
	var i int
	if n := len(m.idle); n > 0 {
		i = int(m.idle[n-1])
		m.idle = m.idle[:n-1]
	} else {
		i = len(m.jobs)
		m.jobs = append(m.jobs, job{})
	}
	j.gen, j.used, j.at = m.jobs[i].gen, true, max(j.at, m.now)
	if a.Kind == Grow {
		j.at = never // no timeout
	}
	j.writes, j.flush = a.Kind == Write || a.Kind == Zero || a.Kind == Unmap, a.Kind == Flush
	if j.writes {
		m.writing++
	}
	m.jobs[i] = j
	a.ID = uint64(j.gen)<<32 | uint64(i+1)
	m.ready().Actions = append(m.ready().Actions, a)
}

func (m *Member) do(a Action, then func(Result)) { m.begin(a, job{then: then}) }

// doTask runs an Action for a task. The task's data is in use until the Action is done.
func (m *Member) doTask(a Action, t *task, done func(*Member, *task, Result)) {
	t.inStore = true
	m.begin(a, job{t: t, done: done})
}

func (m *Member) persist(p *Persist, then func(Result)) {
	then = m.stamp(p, then)
	m.do(Action{Persist: p}, then)
}

func (m *Member) task() *task {
	if n := len(m.pool); n > 0 {
		t := m.pool[n-1]
		m.pool = m.pool[:n-1]
		return t
	}
	return &task{}
}

// free returns a task to the pool. No references to it may remain.
func (m *Member) free(t *task) {
	after := t.after[:0]
	*t = task{span: span{after: after}}
	if len(m.pool) < 1024 {
		m.pool = append(m.pool, t)
	}
}

func (m *Member) lock(t *task) {
	if m.locks.add(t) {
		m.ripe = append(m.ripe, t)
	}
}

func (m *Member) unlock(t *task) { m.ripe = m.locks.drop(t, m.ripe) }

func (m *Member) answer(t *task, err error) {
	if t.op != 0 {
		m.ready().Answers = append(m.ready().Answers, Answer{ID: t.op, Err: err})
		t.op = 0
	}
}

// abandon cancels all tasks. Actions that have already reached the store are awaited where it
// matters (keepPromise), and their Ops are answered once their buffers are no longer in use.
func (m *Member) abandon() {
	end := func(t *task) {
		t.dead = true
		if !t.inStore {
			m.answer(t, ErrNotServing)
		}
	}
	each(m.locks.root, end)
	m.locks = locks{rnd: m.locks.rnd}
	clear(m.ripe)
	m.ripe = m.ripe[:0]
	clear(m.act.parked)
	m.act.parked = m.act.parked[:0]
	if tm := m.term; tm != nil {
		for _, t := range tm.win[tm.head:] {
			end(t)
		}
		for _, t := range tm.flushes {
			end(t)
		}
		for _, t := range tm.reads {
			end(t)
		}
	}
}

// standAside gives the volume up to another replica. This replica becomes usable again once the
// others have continued without it.
func (m *Member) standAside(why string) {
	m.broken, m.full, m.fullAt, m.ctl = why, true, m.now, true
}

// fail marks this replica as failed. Once a store has failed a write or a flush, its later
// successes cannot be trusted.
func (m *Member) fail(what string, err error) {
	if m.broken == "" || m.full && !noSpace(err) {
		m.broken, m.full, m.fullAt = fmt.Sprintf("%s: %v", what, err), noSpace(err), m.now
		if m.term == nil && m.prim != nil {
			// Notify the primary now, even if it has no request outstanding. It must drop this
			// replica, because the next process on this node will not know about the failure.
			m.send(m.prim, Message{Type: MsgInstalled, Epoch: m.inst.Epoch, Err: m.broken})
		}
	}
	m.ctl = true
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

// bits returns the bit set for the given replicas.
func (m *Member) bits(nodes []string) uint64 {
	var b uint64
	for _, n := range nodes {
		if n == m.o.Node {
			b |= self
		} else {
			b |= m.peer(n).bit
		}
	}
	return b
}
