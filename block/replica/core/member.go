package core

import (
	"errors"
	"fmt"
	"math"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// Member is one member of a replicated volume. It is not safe for concurrent use: the
// runner calls one method after the other, and after each (or after several) Ready.
// now never goes backwards.
//
// Where to read on: record.go has the record and its changes, promote.go how a member
// becomes the primary, write.go and read.go what it does then, replica.go what the
// others do, lease.go who may serve until when, rejoin.go how a copy becomes good again.
type Member struct {
	o    Options
	now  env.Boot
	out  [2]Ready // filled and handed out by turns
	turn int
	ctl  bool // control has something to look at

	rec      Config // newest record seen
	inst     Config // the one that this member obeys; its epoch is promised
	promised uint64
	lineage  string
	named    bool   // Attest named this process
	current  bool   // the last Configure was as new as rec
	format   uint32 // see UseFormat

	// What the store holds.
	broken   string // the store or the durable part failed: nothing but a new process helps
	full     bool   // that is all: it is good again once the others went on without it, or had their time to
	fullAt   env.Boot
	lossy    error // of a flush: what the store held may be gone, whatever it says later
	unlogged error // of the activity log: it takes no extent any more
	blank    bool  // the copy is empty and should not be
	suspect  bool  // see State
	said     uint8 // flags that the others were told
	commit   LSN
	act      activity
	ring     ring
	doubts   []Range
	maps     map[string]*dirty
	ages     ages
	repaired int64
	judge    judge // of the comparison that runs

	// What is under way.
	jobs    []job
	idle    []int32 // free places of jobs
	writing int     // Actions that change the store
	locks   locks
	ripe    []*task // have their range, wait to run
	pool    []*task

	peers  []*peer // sorted by when they were first heard of
	prim   *peer   // whom this member obeys, while their stream lasts
	shut   *promise
	held   []Message // from prim, behind an Install
	grants []grant

	heard    env.Boot // the last sign of a primary
	gone     bool     // the primary's process is dead (Attest)
	released *Message // the primary let go
	bidAt    env.Boot // no promotion is asked for before
	spent    uint64   // highest epoch in which this process acted as the primary
	ask      *ask
	asked    uint64 // numbers requests

	term    *term
	lease   uint64
	window  int64
	again   env.Boot          // no handover is tried before, if the last one was not taken
	handed  bool              // let go of the volume for another
	lived   map[string]string // of the first Attest, for a rule that is off
	stray   []Range           // copied by any resync, for a rule that is off
	patient env.Boot          // nobody is late before
	ticked  env.Boot
}

// peer is another member.
type peer struct {
	node, inc string
	bit       uint64
	up        bool
	hello     bool // its status came
	status    Message
	fresh     bool // the status came since this copy told its own last

	// Of the primary.
	mode    mode
	since   env.Boot
	failed  bool // was lost in this term
	why     string
	retry   env.Boot
	granted uint64  // the last beacon that it answered
	sync    *resync // is being made equal
	barrier uint64  // writes up to it went out before the member counted
	handed  bool    // maps and flush are under way or done
	ready   bool    // may be added to the in-sync set
	done    int64
	sent    int64
	ages    uint64 // revision of the ages that it was told (age.go)
	old     bool   // it came back with an older state
	ageless bool   // it does not count its age
	age     uint64 // that its process told with a grant

	repaired int64 // bytes that a comparison has replaced there
}

// mode of a peer, as its primary sees it.
type mode uint8

const (
	away       mode = iota // gets nothing
	installing             // is promising the epoch
	following              // gets every write; nobody waits for its acks
	counted                // is waited for, is not in the record yet
	inSync
)

// job is an Action under way.
type job struct {
	gen    uint32
	used   bool
	writes bool
	flush  bool
	at     env.Boot // when it began, or later for what may take longer (stall.go)
	t      *task
	done   func(*Member, *task, Result) // for tasks: no closure for each write
	then   func(Result)
}

const self = 1 // own bit among the members

// New makes a member from what it remembers. It does nothing before the first
// Configure.
func New(o Options, d Durable, now env.Boot) *Member {
	o = o.WithDefaults()
	m := &Member{o: o, now: now, ticked: now, heard: now, maps: map[string]*dirty{}, window: 1 << 20,
		promised: d.Promised, lineage: d.Lineage, inst: d.Config.Clone(), commit: d.Commit}
	m.act.init()
	m.blank = d.Boot == "" && !o.New
	m.ages.init(d, o.Node)
	// Extents in the activity log may differ from the other copies, and nobody knows
	// where in them: all of each is in doubt, and everybody absent lacks it.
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
	if fault.Off(fault.ReplicaRemembersGrants) {
		m.grants, m.heard = nil, 0
	}
	// The machine lost its power, or may have, or a flush failed: what was never flushed may be
	// gone, here only. An empty log says that nothing was (SAFETY §1.20).
	m.suspect = d.MayHaveLostWrites(o.Boot) && !o.Sync && len(d.Active) > 0 && !fault.Off(fault.ReplicaSuspects)
	if !m.suspect && !m.blank {
		m.persist(&Persist{Boot: o.Boot, Sync: true}, nil)
	}
	m.said = m.flags()
	return m
}

// at begins an event.
func (m *Member) at(now env.Boot) { m.now = max(m.now, now) }

// Attest tells which worker process lives on each node, from the same state of the
// cluster as the last Configure or a newer one, and is called after it. Every other
// process of these nodes is dead, which ends the leases it held (SAFETY §1.15). A member
// asks for no promotion before it was named here itself: else its own name in the
// record could be younger than another member's knowledge of who lives.
func (m *Member) Attest(alive map[string]string, now env.Boot) {
	m.at(now)
	m.named = m.named || alive[m.o.Node] == m.o.Incarnation
	if m.current {
		m.attest(alive)
	}
	m.ctl = true
	m.settle()
}

// FormatWithHoles is the cluster format since which members ask each other for their holes, and
// report ErrPartialWrite as such. A member that does not know it answers as before.
const FormatWithHoles = 3

// UseFormat sets the cluster format in force. The member sends nothing that a later one has added.
func (m *Member) UseFormat(format uint32) { m.format = format }

// Connected tells that a stream to the worker process of a peer is open. An older one
// to the same node has ended before: whatever was accepted from it is in the store or
// dropped by then.
func (m *Member) Connected(node, incarnation string, now env.Boot) {
	m.at(now)
	p := m.peer(node)
	m.disconnected(p)
	p.up, p.inc, p.hello, p.age = true, incarnation, false, 0
	m.greet(p)
	m.ctl = true
	m.settle()
}

// Disconnected tells that the stream ended. What was sent and not answered is lost.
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
		// What it sent and what did not reach the store by now must not land later, when the
		// next stream has brought newer writes (SAFETY §1.10).
		m.prim, m.held = nil, nil
		if m.shut != nil && m.shut.from == p {
			m.shut = nil
		}
		m.abandon()
	}
	m.ctl = true
}

// Receive takes a message from a peer. Its Data belong to core until the Done of the
// Action that carries them.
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
			m.greet(p) // it compares itself with this copy as it is now
		}
	case MsgRefuse:
		// Somebody has promised a newer epoch: the record says whose.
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

// Submit takes an operation. Its Answer comes with a later Ready, which may be the next.
// now may be that of an earlier event, or 0: no Answer rests on it.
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

// Done tells how an Action ended.
func (m *Member) Done(id uint64, r Result, now env.Boot) {
	m.at(now)
	i := int(uint32(id)) - 1
	if i < 0 || i >= len(m.jobs) || m.jobs[i].gen != uint32(id>>32) || !m.jobs[i].used {
		return
	}
	if r.Err != nil && !m.jobs[i].flush && errors.Is(r.Err, ErrUnflushed) && !fault.Off(fault.ReplicaCountsSyncs) {
		m.Unflushed(r.Err, now) // who waits for the Action would take it for one that failed alone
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

// Tick lets time pass: at Ready.Wake, or earlier, or later with less availability.
func (m *Member) Tick(now env.Boot) {
	m.at(now)
	m.ctl = true
	m.clock()
	m.settle()
}

// SetResync limits what copying to members outside the in-sync set may take: bytes in
// flight at once (at least one ChunkSize). The runner lowers it while the foreground
// suffers; 0 stops the copying.
func (m *Member) SetResync(window int64, now env.Boot) {
	m.at(now)
	m.window, m.ctl = window, true
	m.settle()
}

// settle lets everything run that an event made possible.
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

// control is whatever is not in the path of an operation.
func (m *Member) control() {
	if m.full && m.term == nil && !m.stalls() && (!m.rec.InSync(m.o.Node) || m.lossy == nil && m.now >= m.fullAt.Add(pause)) {
		// What it lacks is in the others' maps, or was never acknowledged, or is in its log.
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

// Ready is what is to be done.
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

// Valid tells whether a status of this lease incarnation may be sent now (SAFETY §1.2).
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

// begin takes a place for an Action and hands it to the runner.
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
		j.at = never // it takes as long as it takes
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

// doTask runs an Action of a task, whose data are in use until it is done.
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

// free gives a task back that nothing points to any more.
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

// abandon ends everything that has not reached the store. What has is waited for where
// it matters (keepPromise), and its Op is answered when its data are free.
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

// standAside gives the volume to another replica. The own one is good again once the others have
// continued without it.
func (m *Member) standAside(why string) {
	m.broken, m.full, m.fullAt, m.ctl = why, true, m.now, true
}

// fail gives the own copy up: a store that failed a write or a flush once proves
// nothing with what it says later.
func (m *Member) fail(what string, err error) {
	if m.broken == "" || m.full && !noSpace(err) {
		m.broken, m.full, m.fullAt = fmt.Sprintf("%s: %v", what, err), noSpace(err), m.now
		if m.term == nil && m.prim != nil {
			// The primary has to do without this copy from now on, also if it asks for nothing: the
			// next process of this node knows nothing of it.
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

// bits are those of some members.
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
