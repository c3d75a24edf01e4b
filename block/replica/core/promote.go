package core

import (
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// How a member becomes the primary. The compare-and-set in the record decides who; that
// the one who won may serve follows from what it does afterwards: it promises, every
// other in-sync member promises, whatever may differ between them is made equal, and
// every lease that this member granted is over. As the old primary needs a lease of each
// member, it has stopped by then, whatever it knows (SAFETY §1.13).
//
// The same way is gone by a new process of the same node, and by a primary whose lease
// ended: nobody acts under an epoch in which another process acted, or in which it has
// stopped once (SAFETY §1.12).

// turn is by how much later each next in-sync member asks for promotion: the first one
// usually has it by then.
const turn = 300 * time.Millisecond

// phase of a term.
type phase uint8

const (
	promising   phase = iota // older I/O drains, the epoch becomes durable
	connecting               // the other in-sync members promise it, too
	reconciling              // what may differ becomes equal; grants are waited out
	serving
	handing // takes nothing new; the wanted primary is next
)

// term is a time as the primary: from the record that says so to its end.
type term struct {
	phase     phase
	began     env.Boot
	since     uint64 // its first epoch
	resumed   bool   // everybody lost power: the best copy goes on
	asItIs    bool   // its store fails, and no other copy was better when it began
	yields    bool   // the own store failed something that others have done
	eff       uint64 // members that are waited for (relate)
	installed uint64 // members that have promised the record's epoch
	doubts    []Range

	// Writes that some member may lack, by LSN: win[head] has N first.
	win   []*task
	head  int
	first uint64
	n     uint64 // of the last one

	crowded bool // some member has refused a write

	flushes []*task
	reads   []*task // read, to be confirmed
	asks    []question

	beacon uint64   // of the last beacon
	sent   env.Boot // when
	least  uint64   // the latest beacon that everybody answered
	lease  env.Boot

	grown     int64  // the stores of sized have this size
	sized     uint64 // members
	growing   bool
	retryGrow env.Boot
	handed    env.Boot
}

// consider asks for promotion when this member may and should be the primary.
func (m *Member) consider() {
	if m.term != nil || m.ask != nil || m.shut != nil || !m.named || m.blank || !m.rec.InSync(m.o.Node) {
		return
	}
	// The last copy goes on as it is.
	doubtful := !m.alone() && (m.suspect || m.broken != "")
	if doubtful && m.broken != "" && !m.best() {
		return
	}
	mine := m.rec.Primary == m.o.Node
	if mine && m.rec.Epoch > m.spent && (m.rec.Incarnation == m.o.Incarnation || fault.Off(fault.ReplicaNewEpoch) && m.rec.Incarnation != "") {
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
		// Another one may have come to the same idea before: it has its time like any.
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
	if fault.Off(fault.ReplicaPromisesLate) {
		m.promised = c.Epoch
		m.persist(&Persist{Promised: c.Epoch, Sync: true}, nil)
	}
	m.cas(c, true)
}

// due is when this member may ask for the place of a silent primary. One whose process
// is dead need not be waited for; the others have their turn all the same.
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

// take begins a term: the record names this process.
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

// stop ends the term: another is the primary, or nobody for now.
func (m *Member) stop() {
	tm := m.term
	// What is on its way to a member outside the in-sync set may never get there. The next term
	// may be this member's, too, and would only look at those that are in it.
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
		m.ask = nil // what it comes to is in the record
	}
	m.heard = m.now
	m.ctl = true
}

// lead takes the next steps of the term.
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

// connect has each member that should have the epoch promise it.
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
	p.ages = 0 // also of a new stream, and of members in another order: it hears all of them
	m.send(p, Message{Type: MsgInstall, Epoch: c.Epoch, Flags: flags, Config: &c, Ranges: m.news(p)})
}

// installed: a member has promised the epoch.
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
		// A copy that lost acknowledged writes, or is empty, is no member of the in-sync
		// set, whatever the record says: it comes back as one that was away.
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

// reconcile makes equal what may differ between the in-sync members, before the first
// read: a write that was never acknowledged is then on all of them or on none.
func (m *Member) reconcile() {
	tm := m.term
	tm.doubts = union(append(tm.doubts, m.open()...))
	for _, p := range m.peers {
		if p.mode == inSync && !fault.Off(fault.ReplicaReconciles) {
			p.sync = &resync{work: &dirty{}}
			p.sync.work.markAll(tm.doubts)
		}
	}
}

// serve begins to, when nothing is left to be done or to be waited for.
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

// stepDown gives the volume to another member when the own copy is no longer good. The
// last copy goes on as it is: its user gets the store's errors.
func (m *Member) stepDown() bool {
	if m.last() && !m.term.yields {
		return false // also while another one is being counted in: it is next, if it comes to that
	}
	for _, p := range m.peers {
		if p.mode == inSync {
			m.send(p, Message{Type: MsgRelease, Epoch: m.rec.Epoch, Commit: m.visible(), Flags: flagBroken})
		}
	}
	m.stop()
	return true
}

// handover lets the wanted primary have the volume: this one ends what runs, takes
// nothing new and says so. The other need not wait for leases then.
func (m *Member) handover() {
	tm := m.term
	to := m.rec.Preferred
	if tm.phase == serving {
		if to == "" || to == m.o.Node || !m.rec.InSync(to) || m.peer(to).mode != inSync || m.ask != nil || m.now < m.again {
			return
		}
		// Who does not take it is not asked again at once: each try resets the sessions.
		tm.phase, m.again = handing, m.now.Add(time.Minute)
		tm.handed = m.now
		m.sendBeacon()
	}
	if p := m.peer(to); tm.head == len(tm.win) && len(tm.flushes) == 0 && len(tm.reads) == 0 && m.locks.n == 0 && p.mode == inSync {
		m.send(p, Message{Type: MsgRelease, Epoch: m.rec.Epoch, Commit: m.visible()})
		m.stop()
		m.handed, m.bidAt = true, m.now.Add(m.o.TTL)
	} else if m.now >= tm.handed.Add(m.o.TTL) || p.mode != inSync {
		tm.phase = serving // it was not to be; sessions stay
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

// State tells about the member.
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
