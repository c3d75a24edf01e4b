package core

import (
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
)

// This file implements promotion. A compare-and-set on the volume record selects the primary. The
// winner may serve only after it has promised the epoch, every other in-sync replica has promised
// it, all possible differences between them are reconciled, and every lease that the winner granted
// has expired. Because the old primary needs a lease from each replica, it has stopped by then,
// even if it does not know about the promotion (SAFETY §1.13).
//
// A new process on the same node, and a primary whose lease expired, go through the same steps. A
// process never acts under an epoch in which another process has acted, or in which it has already
// stopped once (SAFETY §1.12).

// turn staggers the promotion requests of successive in-sync replicas. The first replica has
// usually won before the next one tries.
const turn = 300 * time.Millisecond

// phase is the stage that a term has reached.
type phase uint8

const (
	promising   phase = iota // older I/O drains and the epoch is persisted
	connecting               // the other in-sync replicas promise the epoch
	reconciling              // differences are reconciled and earlier grants expire
	serving
	handing // accepts no new requests before handing over to the preferred primary
)

// term is one period as the primary. It starts when the record names this process.
type term struct {
	phase     phase
	began     env.Boot
	since     uint64 // its first epoch
	resumed   bool   // all replicas lost power, and the best one continues
	asItIs    bool   // the store is failing, but no replica was better when the term began
	yields    bool   // the local store failed an operation that succeeded on other replicas
	eff       uint64 // effective set: replicas whose acks are required (see relate)
	installed uint64 // replicas that have promised the record's epoch
	doubts    []Range

	// win holds the writes that some replica may be missing, in LSN order. The LSN.N of win[head]
	// is first.
	win   []*task
	head  int
	first uint64
	n     uint64 // LSN.N of the last write

	crowded bool // some replica has refused a write

	flushes []*task
	reads   []*task // completed reads that await confirmation
	asks    []question

	beacon uint64   // sequence number of the last beacon
	sent   env.Boot // when the last beacon was sent
	least  uint64   // latest beacon that all replicas acknowledged
	lease  env.Boot

	grown     int64  // size reached by the stores of the replicas in sized
	sized     uint64 // bit set of replicas
	growing   bool
	retryGrow env.Boot
	handed    env.Boot
}

// consider requests promotion if this replica may and should become the primary.
func (m *Member) consider() {
	if m.term != nil || m.ask != nil || m.shut != nil || !m.named || m.blank || !m.rec.InSync(m.o.Node) {
		return
	}
	// The only in-sync replica continues regardless of its condition.
	doubtful := !m.alone() && (m.suspect || m.broken != "")
	if doubtful && m.broken != "" && !m.best() {
		return
	}
	mine := m.rec.Primary == m.o.Node
	if mine && m.rec.Epoch > m.spent && (m.rec.Incarnation == m.o.Incarnation || mutation.Off(mutation.ReplicaNewEpoch) && m.rec.Incarnation != "") {
		m.take()
		return
	}
	if m.now < m.bidAt {
		return
	}
	c := m.rec.Clone()
	c.Epoch++
	switch {
	case doubtful:
		// Another replica may have promoted itself first. It gets the same timeout as any primary.
		if !m.best() || !mine && m.now < m.due() {
			return
		}
	case mine:
	case m.released != nil:
		if m.released.Flags&flagBroken != 0 {
			c = m.rec.without(m.rec.Primary)
		}
	case m.now >= m.due():
		c = m.rec.without(m.rec.Primary)
	default:
		return
	}
	if m.beginsLineage(&m.rec) {
		c = m.withoutOthers()
	}
	c.Primary, c.Incarnation = m.o.Node, m.o.Incarnation
	if mutation.Off(mutation.ReplicaPromisesLate) {
		m.promised = c.Epoch
		m.persist(&Persist{Promised: c.Epoch, Sync: true}, nil)
	}
	m.cas(c, true)
}

// due returns when this replica may request to replace an unresponsive primary. There is no grace
// period if the primary's process is dead, but the candidates are still staggered.
func (m *Member) due() env.Boot {
	rank := 0
	for _, n := range m.rec.ISR {
		if n == m.o.Node {
			break
		}
		if n != m.rec.Primary {
			rank++
		}
	}
	if m.rec.Preferred == m.o.Node {
		rank = 0
	}
	d := time.Duration(rank) * turn
	if m.gone {
		return m.heard.Add(d)
	}
	return m.heard.Add(m.grace() + d)
}

// take starts a term after the record has named this process as the primary.
func (m *Member) take() {
	m.abandon()
	m.prim, m.held, m.handed = nil, nil, false
	m.spent = m.rec.Epoch
	m.term = &term{began: m.now, since: m.rec.Epoch, resumed: m.suspect, asItIs: m.broken != ""}
	for _, p := range m.peers {
		p.mode, p.failed, p.retry, p.sync, p.granted = away, false, 0, nil, 0
	}
	m.shut = &promise{cfg: m.rec.Clone()}
	m.relate()
	m.ctl = true
}

// stop ends the term. Another replica may or may not have become the primary.
func (m *Member) stop() {
	tm := m.term
	// Writes in flight to a replica outside the in-sync set may never arrive, so mark them dirty.
	// This replica may also lead the next term, which reconciles only the in-sync replicas.
	for _, t := range tm.win[tm.head:] {
		m.missed(t, t.acks)
	}
	m.abandon()
	m.term = nil
	if m.shut != nil && m.shut.from == nil {
		m.shut = nil
	}
	for _, p := range m.peers {
		p.mode, p.sync = away, nil
	}
	if tm.phase >= serving {
		m.ready().Reset = true
	}
	if m.ask != nil && !m.ask.bid {
		m.ask = nil // the record will show its outcome
	}
	m.heard = m.now
	m.ctl = true
}

// lead advances the term.
func (m *Member) lead() {
	tm := m.term
	if tm.phase >= serving && !m.leased() {
		m.stop()
		return
	}
	if tm.crowded {
		m.crowded()
	}
	if m.broken != "" && m.stepDown() {
		return
	}
	m.connect()
	switch tm.phase {
	case connecting:
		if tm.installed&tm.eff == tm.eff {
			tm.phase = reconciling
			m.reconcile()
			m.sendBeacon()
		}
	case serving:
		if m.handover(); m.term == tm && tm.phase == serving {
			m.rejoin()
			m.grow()
		}
	case handing:
		m.handover()
	}
	if m.term != tm {
		return
	}
	if tm.phase == reconciling {
		m.serve()
	}
	m.propose()
}

// connect installs the epoch on each connected in-sync replica that does not have it yet.
func (m *Member) connect() {
	tm := m.term
	if tm.phase < connecting || tm.phase >= serving {
		return
	}
	for _, p := range m.peers {
		if m.rec.InSync(p.node) && p.mode == away && p.up && p.hello && !p.failed {
			p.mode, p.since = installing, m.now
			m.install(p, 0)
		}
	}
}

func (m *Member) install(p *peer, flags uint8) {
	c := m.rec.Clone()
	p.ages = 0 // resend all ages, because the stream may be new or the replica order different
	m.send(p, Message{Type: MsgInstall, Epoch: c.Epoch, Flags: flags, Config: &c, Ranges: m.news(p)})
}

// installed handles a replica's confirmation that it has promised the epoch.
func (m *Member) installed(p *peer, msg *Message) {
	tm := m.term
	if tm == nil || msg.Epoch != m.rec.Epoch || p.mode == away {
		return
	}
	if msg.Err != "" {
		m.lose(p, msg.Err, pause)
		return
	}
	m.ctl = true
	if p.mode == installing {
		m.returned(p, msg)
		if !m.rec.InSync(p.node) {
			tm.installed |= p.bit
			m.follow(p, msg)
			return
		}
		// A replica that is empty or has lost acknowledged writes is not in sync, regardless of the
		// record. It is dropped and rejoins like an absent replica.
		if msg.Flags&flagBlank != 0 || msg.Flags&flagSuspect != 0 && !tm.resumed {
			why := "it lost power, or failed a flush, with writes that were not flushed"
			if p.old {
				why = wasReverted
			}
			m.lose(p, why, 0)
			return
		}
		p.mode = inSync
		tm.doubts = append(tm.doubts, msg.Ranges...)
	}
	tm.installed |= p.bit
	m.recheck()
}

// reconcile starts to resolve all possible differences between the in-sync replicas before the
// first read. Afterwards, an unacknowledged write is either on all of them or on none.
func (m *Member) reconcile() {
	tm := m.term
	tm.doubts = union(append(tm.doubts, m.open()...))
	for _, p := range m.peers {
		if p.mode == inSync && !mutation.Off(mutation.ReplicaReconciles) {
			p.sync = &resync{work: &dirty{}}
			p.sync.work.markAll(tm.doubts)
		}
	}
}

// serve starts serving once reconciliation is complete and there is nothing left to wait for.
func (m *Member) serve() {
	tm := m.term
	equal := true
	for _, p := range m.peers {
		if p.mode == inSync && p.sync != nil {
			if p.sync.over() {
				p.sync = nil
			} else {
				m.copyOn(p, 8<<20)
				equal = false
			}
		}
	}
	if !equal {
		return
	}
	if tm.installed&tm.eff != tm.eff || m.waitOut() > m.now {
		return
	}
	if m.now >= tm.lease {
		if tm.beacon == tm.least || m.now >= tm.sent.Add(m.o.Beacon) {
			m.sendBeacon()
		}
		return
	}
	tm.phase = serving
	m.certain()
	m.retire(LSN{m.rec.Epoch, tm.n})
	p := &Persist{Granted: []Holder{}, Commit: m.commit}
	if m.suspect {
		if m.suspect = false; m.lossy == nil {
			p.Boot, p.Sync = m.o.Boot, true
		}
	}
	m.persist(p, nil)
	m.lease++
	r := m.ready()
	r.Reset, r.PowerLost = true, tm.resumed || m.lossy != nil
	m.sendBeacon()
	m.ctl = true
}

// stepDown gives the volume up to another replica after the local one has failed, and reports
// whether it did so. The last replica continues to serve and returns the store's errors to the
// client.
func (m *Member) stepDown() bool {
	if m.last() && !m.term.yields {
		return false // even while another replica is joining; it can take over once it is in sync
	}
	for _, p := range m.peers {
		if p.mode == inSync {
			m.send(p, Message{Type: MsgRelease, Epoch: m.rec.Epoch, Commit: m.visible(), Flags: flagBroken})
		}
	}
	m.stop()
	return true
}

// handover transfers the volume to the preferred primary. This replica stops accepting requests,
// completes those in progress, and sends a release. The new primary then does not have to wait for
// leases to expire.
func (m *Member) handover() {
	tm := m.term
	to := m.rec.Preferred
	if tm.phase == serving {
		if to == "" || to == m.o.Node || !m.rec.InSync(to) || m.peer(to).mode != inSync || m.ask != nil || m.now < m.again {
			return
		}
		// Do not retry a declined handover immediately, because each attempt resets the sessions.
		tm.phase, m.again = handing, m.now.Add(time.Minute)
		tm.handed = m.now
		m.sendBeacon()
	}
	if p := m.peer(to); tm.head == len(tm.win) && len(tm.flushes) == 0 && len(tm.reads) == 0 && m.locks.n == 0 && p.mode == inSync {
		m.send(p, Message{Type: MsgRelease, Epoch: m.rec.Epoch, Commit: m.visible()})
		m.stop()
		m.handed, m.bidAt = true, m.now.Add(m.o.TTL)
	} else if m.now >= tm.handed.Add(m.o.TTL) || p.mode != inSync {
		tm.phase = serving // abort the handover and keep the sessions
	}
}

func (m *Member) role() (Role, string) {
	switch tm := m.term; {
	case m.rec.UUID == "":
		return Standby, "the record is not known yet"
	case !slices.Contains(m.rec.Members(), m.o.Node):
		return Removed, "the record does not name this node"
	case m.broken != "":
		switch {
		case tm == nil || tm.phase != serving:
		case m.lossy != nil:
			return Serving, m.broken + "; every further flush fails until clusterd's storage worker is started anew"
		default:
			return Serving, m.broken
		}
		return Suspended, m.broken + m.waits()
	case tm != nil && tm.phase == serving:
		return Serving, ""
	case tm != nil && tm.phase == handing:
		return Handing, "hands over to " + m.rec.Preferred
	case tm != nil:
		return Promoting, [...]string{"waits for older I/O in the store", "waits for the other in-sync members", "makes the copies equal and waits for the former primary's lease"}[tm.phase]
	case m.blank && m.ages.old && m.rec.InSync(m.o.Node):
		return Suspended, wasReverted + "; another in-sync member has to serve, or clusteradm volume force-promote"
	case m.blank && m.rec.InSync(m.o.Node):
		return Suspended, "the copy is empty; another in-sync member has to serve, or clusteradm volume force-promote"
	case m.suspect && m.rec.InSync(m.o.Node):
		return Suspended, "power was lost, or a flush failed, with writes that were not flushed" + m.waits()
	case m.rec.Primary == m.o.Node && !m.named:
		return Promoting, "waits until the cluster knows this worker process"
	case m.rec.Primary == m.o.Node && m.handed && m.now < m.bidAt:
		return Standby, "handed over to " + m.rec.Preferred
	case m.rec.Primary == m.o.Node && m.spent < m.rec.Epoch:
		return Recovering, "asks for an epoch of its own, as every new process does"
	case m.rec.Primary == m.o.Node:
		return Recovering, "the lease ended; asks for a new epoch"
	}
	return Standby, ""
}

// State returns the status of the replica.
func (m *Member) State() State {
	s := State{Epoch: m.rec.Epoch, Lease: m.lease, Suspect: m.suspect || m.lossy != nil, Blank: m.blank,
		Partial: m.inst.UUID != "" && !m.inst.InSync(m.o.Node), Failed: m.broken != "" && !m.full, Repaired: m.repaired}
	if s.Role, s.Why = m.role(); s.Role == Suspended {
		s.Commit = m.commit
	}
	if m.term != nil {
		s.LeaseEnd = m.term.lease
	}
	for _, n := range m.rec.Members() {
		if n == m.o.Node {
			continue
		}
		p := m.peer(n)
		ps := PeerState{Node: n, InSync: m.rec.InSync(n), Connected: p.up, Syncing: p.mode == following || p.mode == counted, Done: p.done, Sent: p.sent, Repaired: p.repaired}
		if p.sync != nil {
			ps.Unread = p.sync.unread
		}
		if d := m.maps[n]; d != nil {
			ps.Dirty = int64(d.n) * ChunkSize
		}
		s.Peers = append(s.Peers, ps)
	}
	if s.Role == Serving && s.Why == "" {
		for _, p := range m.peers {
			if !m.rec.InSync(p.node) && p.why != "" && m.rec.Other(p.node) != nil {
				s.Why = fmt.Sprintf("%s is not in sync: %s", p.node, p.why)
			}
		}
	}
	return s
}
