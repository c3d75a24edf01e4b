package core

import (
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// What a member does for the primary. It obeys one stream at a time: that of the
// process which installed the epoch. Overlapping writes reach the store in the order in
// which they came.

// Flags of messages.
const (
	flagSuspect  uint8 = 1 << iota // the copy may have lost acknowledged writes (SAFETY §1.20)
	flagBlank                      // the copy is empty, or of another lineage
	flagContinue                   // of an Install: the same term goes on, nothing is in doubt
	flagBroken                     // the store fails; of a Release: another copy has to go on
	flagFull                       // of an Ack: the store has no space for the write
	flagWhole                      // of an Ask to flush: the copy has all that it lacked
	flagPartial                    // of an Ack: ErrPartialWrite; since FormatWithHoles
)

// promise is an epoch that this member is about to promise.
type promise struct {
	from    *peer // nil: this member is the primary
	cfg     Config
	goesOn  bool // flagContinue
	running bool
}

// obeys tells whether a message comes from the primary of the installed epoch.
func (m *Member) obeys(p *peer, msg *Message) bool {
	return m.prim == p && m.term == nil && msg.Epoch == m.inst.Epoch && msg.Epoch >= m.promised
}

func (m *Member) refuse(p *peer) {
	m.send(p, Message{Type: MsgRefuse, Epoch: max(m.promised, m.rec.Epoch)})
}

// takeInstall shuts the gate for everything older than the epoch; keepPromise goes on
// when the store is quiet (SAFETY §1.9).
func (m *Member) takeInstall(p *peer, msg *Message) {
	c := msg.Config
	if c == nil || c.Primary != p.node || c.Incarnation != p.inc || c.Epoch < m.promised || c.Epoch < m.rec.Epoch && (c.Primary != m.rec.Primary || c.Incarnation != m.rec.Incarnation) {
		m.refuse(p)
		return
	}
	m.learn(*c)
	m.hear(c, msg.Ranges)
	goesOn := msg.Flags&flagContinue != 0
	if m.term != nil || goesOn && m.prim != p {
		m.refuse(p)
		return
	}
	m.promised = c.Epoch
	m.heard = m.now
	if !goesOn {
		if m.drains(c) {
			m.abandon()
		}
		m.held = nil
	}
	m.prim = p
	m.shut = &promise{from: p, cfg: c.Clone(), goesOn: goesOn}
	m.ctl = true
}

// drains tells whether older I/O has to end before this promise.
func (m *Member) drains(c *Config) bool {
	if c.InSync(m.o.Node) {
		return !fault.Off(fault.ReplicaDrains)
	}
	return !fault.Off(fault.ReplicaRejoinPromises)
}

// keepPromise makes the epoch durable once nothing older is in the store any more: a
// slow write of the old epoch would land after a newer one of the next. Only then the
// ranges in doubt are told.
func (m *Member) keepPromise() {
	s := m.shut
	if s == nil || s.running || m.broken != "" && s.from == nil && !m.term.asItIs && !m.alone() {
		return
	}
	if m.broken != "" && s.from != nil {
		m.shut = nil
		m.send(s.from, Message{Type: MsgInstalled, Epoch: s.cfg.Epoch, Err: m.broken})
		m.catchUp()
		return
	}
	if m.drains(&s.cfg) && (m.writing > 0 || s.goesOn && m.locks.n > 0) {
		return
	}
	s.running = true
	if m.inst.Size < s.cfg.Size { // also a new copy: it was made under an older record
		m.do(Action{Kind: Grow, Len: s.cfg.Size}, func(r Result) {
			if r.Err != nil {
				m.fail("its store cannot grow", r.Err)
			}
			s.running = r.Err != nil && s.from == nil // nobody is to be told: it stays as it is
			if m.shut == s && r.Err == nil {
				m.inst.Size = s.cfg.Size
			}
			m.ctl = true
		})
		return
	}
	flags := m.flags()
	if m.lineage != "" && m.lineage != s.cfg.Lineage {
		flags |= flagBlank // copies of two lineages never mix (SAFETY §1.25)
	}
	if !s.goesOn {
		m.doubt()
	}
	next := Holder{}
	if s.from != nil {
		next = Holder{s.from.node, s.from.inc}
	}
	p := &Persist{Promised: s.cfg.Epoch, Lineage: m.lineageAfter(s), Config: &s.cfg, Granted: m.holders(next), Sync: true}
	m.remaps(&s.cfg, !s.goesOn, p)
	if s.from == nil && m.beginsLineage(&s.cfg) {
		m.markOthers(&s.cfg, p)
	}
	m.inst, m.lineage, m.promised = s.cfg.Clone(), p.Lineage, s.cfg.Epoch
	m.persist(p, func(r Result) {
		if r.Err != nil {
			m.fail("its promise cannot be written", r.Err)
		}
		if m.shut != s {
			return
		}
		m.shut, m.ctl = nil, true
		if s.from == nil {
			if tm := m.term; tm != nil && r.Err == nil {
				tm.phase, tm.began = connecting, m.now
				tm.installed |= self
			}
			return
		}
		a := Message{Type: MsgInstalled, Epoch: s.cfg.Epoch, LSN: m.commit, Flags: flags, Err: m.broken, Seq: m.ages.own}
		if !s.goesOn {
			a.Ranges = m.open()
		}
		m.send(s.from, a)
		m.catchUp()
	})
}

// catchUp takes what the primary sent behind its Install.
func (m *Member) catchUp() {
	held := m.held
	m.held = nil
	for i := range held {
		if m.shut != nil {
			m.held = append(m.held, held[i:]...)
			return
		}
		if m.prim == nil {
			return
		}
		m.receive(m.prim, &held[i])
	}
}

// takeWrite queues a write for its range and for the store.
func (m *Member) takeWrite(p *peer, msg *Message) {
	if !m.obeys(p, msg) {
		m.refuse(p)
		return
	}
	t := m.task()
	t.kind, t.flags, t.data, t.from, t.lsn = msg.Kind, msg.Flags, msg.Data, p, msg.LSN
	t.off, t.end, t.excl = msg.Off, msg.Off+msg.Len, true
	m.takeCommit(msg)
	m.note(t)
	m.missed(t, 0)
	t.run = (*Member).own
	m.lock(t)
}

// missed notes a write in the maps of those who do not get it.
func (m *Member) missed(t *task, sent uint64) {
	for peer, d := range m.maps {
		if sent == 0 || sent&m.peer(peer).bit == 0 {
			d.mark(t.off, t.end)
		}
	}
}

// own: the range is the task's; the store is next, unless an extent is still cold.
func (m *Member) own(t *task) {
	t.owned = true
	if t.cold == 0 {
		m.store(t)
	}
}

// store gives a write to the store.
func (m *Member) store(t *task) {
	if t.owned {
		m.doTask(Action{Kind: t.kind, Off: t.off, Len: t.end - t.off, Flags: t.flags, Data: t.data}, t, (*Member).stored)
	}
}

// stored: the own copy has it, or does not.
func (m *Member) stored(t *task, r Result) {
	if t.from == nil {
		m.wrote(t, r)
		return
	}
	if r.Err != nil && !refused(r.Err) {
		m.fail("its store failed a write", r.Err)
	}
	if t.dead {
		return
	}
	m.unlock(t)
	a := Message{Type: MsgAck, Epoch: m.inst.Epoch, LSN: t.lsn, Seq: m.ages.own}
	if r.Err != nil {
		a.Err = r.Err.Error()
		switch {
		case noSpace(r.Err):
			a.Flags = flagFull
		case partial(r.Err) && m.format >= FormatWithHoles:
			a.Flags = flagPartial
		}
	}
	m.send(t.from, a)
	m.free(t)
	if m.shut != nil {
		m.ctl = true
	}
}

// takeCommit ends what is on every in-sync member.
func (m *Member) takeCommit(msg *Message) {
	if msg.Commit.Epoch == 0 {
		return
	}
	m.hear(&m.inst, msg.Ranges)
	if m.inst.InSync(m.o.Node) {
		m.certain()
		// Not earlier: as long as the primary is only becoming one, an epoch that goes on says
		// nothing about this copy.
		m.whole(func(Result) {})
	}
	m.retire(msg.Commit)
}

// whole notes that what this copy had lost, or never had, was copied to it. That is durable
// before the record calls the copy in sync: it may be the only one from then on.
func (m *Member) whole(then func(Result)) {
	if !m.suspect && !m.blank || m.broken != "" {
		then(Result{})
		return
	}
	if m.blank {
		m.ages.least = max(m.ages.least, lifeAge(m.inst.Epoch))
	}
	m.suspect, m.blank = false, false
	m.persist(&Persist{Boot: m.o.Boot, Sync: true}, then)
}

// takeAsk answers what the primary wants to know or to have done.
func (m *Member) takeAsk(p *peer, msg *Message) {
	if !m.obeys(p, msg) {
		m.refuse(p)
		return
	}
	a := Message{Type: MsgTell, Epoch: msg.Epoch, Seq: msg.Seq, Kind: msg.Kind, Off: msg.Off, Len: msg.Len}
	tell := func(r Result) {
		if r.Err != nil {
			a.Err = r.Err.Error()
		}
		a.Sums, a.Data, a.Ranges = r.Sums, r.Data, r.Holes
		if m.prim == p {
			m.send(p, a)
		}
	}
	kind, whole := msg.Kind, msg.Flags&flagWhole != 0
	if kind == Flush || kind == Grow {
		m.do(Action{Kind: msg.Kind, Len: msg.Len}, func(r Result) {
			switch {
			case r.Err == nil && whole && m.prim == p:
				m.whole(tell)
				return
			case r.Err == nil:
			case kind == Flush:
				m.failFlush(r.Err)
			default:
				m.fail("its store cannot grow", r.Err)
			}
			tell(r)
		})
		return
	}
	// A look at the range comes after what was written to it before.
	t := m.task()
	t.off, t.end = msg.Off, msg.Off+msg.Len
	t.run = func(m *Member, t *task) {
		m.doTask(Action{Kind: kind, Off: t.off, Len: t.end - t.off}, t, func(m *Member, t *task, r Result) {
			if !t.dead {
				m.unlock(t)
				tell(r)
			}
		})
	}
	m.lock(t)
}

// takeMap takes over what another absent member lacks: this one may be the primary
// that brings it up to date.
func (m *Member) takeMap(p *peer, msg *Message) {
	if !m.obeys(p, msg) {
		m.refuse(p)
		return
	}
	d := m.maps[msg.Peer]
	if d == nil {
		d = &dirty{}
		m.maps[msg.Peer] = d
	}
	d.since = msg.LSN.Epoch
	d.markAll(msg.Ranges)
	seq, epoch := msg.Seq, msg.Epoch
	m.persist(&Persist{Mark: []Mark{{Peer: msg.Peer, Since: d.since, Ranges: msg.Ranges}}, Sync: true}, func(r Result) {
		a := Message{Type: MsgTell, Epoch: epoch, Seq: seq}
		if r.Err != nil {
			a.Err = r.Err.Error()
		}
		if m.prim == p {
			m.send(p, a)
		}
	})
}
