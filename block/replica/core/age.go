package core

import (
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// A disk can be put back to an older state: a snapshot of the machine, a backup, the
// half of a mirror that was not written for a while. What was written since, while the
// copy was in sync, is in nobody's dirty map. So each copy has an age, and the others
// remember it.
//
// The age rises, durably, with every extent that enters the copy's activity log. Its acks
// tell it, and every message that moves the commit tells the others' ages on: whoever
// knows that a write is everywhere also knows an age that each copy had by then. A member
// makes the ages that it knows durable before it forgets anything that a copy may lack: an
// extent of its activity log, a map, or bits of one.
//
// A copy that comes back with the age that is remembered, or a higher one, has in its
// activity log every extent to which it lost a write and which the others have forgotten:
// those are compared, as after any restart. A lower age is an older state. It counts as
// an empty copy until all of it was compared, and takes a higher age than any before then.
//
// A copy that was put back may start while no other one is there. So the primary has the
// record remember, too, how old every in-sync copy is: at once when one came into the set
// or is written to after a pause, else from time to time. For that the age of a copy that is
// written to rises also when its activity log gets no new extent. An age is durable before
// anybody hears of it: a crash leaves the copy as old as the record says, or older.

// ages is what a member knows of how old the copies are. A member that says 0 does not
// count its age.
type ages struct {
	own   uint64            // of this copy, durable
	next  uint64            // the last one that was given to the durable part
	least uint64            // the next one is above it
	in    bool              // this copy is in the in-sync set
	old   bool              // this copy was put back to an older state
	known map[string]uint64 // of the others
	rev   uint64            // rises with every change of own and known
	kept  uint64            // rev of which nothing is lost with the power, once the durable part has caught up
	saved env.Boot          // when that was looked at last

	logged  map[string]uint64   // that the record remembers
	asked   map[string]env.Boot // when it was to remember more, by copy
	raised  env.Boot            // when the own age was raised last
	touches uint64              // of the activity log, then

	told            []Range // for the others: rev toldRev in the record's epoch toldAt
	toldRev, toldAt uint64
}

// firstAge is that of a copy that never took anything in.
const firstAge = 1

// wasReverted tells people why a copy is not good.
const wasReverted = "its disk was put back to an older state"

// lifeAge is below every age of a copy that came into the in-sync set in an epoch. What
// this node had before then has a lower one, also if nobody remembers that copy any more.
func lifeAge(epoch uint64) uint64 { return epoch << 32 }

// lifeOf is the epoch in which a copy of this age came into the in-sync set.
func lifeOf(age uint64) uint64 { return age >> 32 }

func (a *ages) init(d Durable, node string) {
	a.in = d.Config.InSync(node)
	a.own = max(d.Age, firstAge)
	a.next, a.rev = a.own, 1
	a.asked = map[string]env.Boot{}
	a.known = maps.Clone(d.Ages)
	if a.known == nil {
		a.known = map[string]uint64{}
	}
}

// Unproven is an age for the record of a volume whose copies are not in sync before somebody
// has compared what they know: none of an epoch before this one is so old. All of them wait.
func Unproven(epoch uint64) uint64 { return lifeAge(epoch) }

// IsUnproven tells such an age from that of a copy, which is above the beginning of its epoch.
func IsUnproven(age uint64) bool { return age != 0 && age == lifeAge(lifeOf(age)) }

// Ages are those of the in-sync copies, as their own processes told them.
type Ages struct {
	Epoch uint64 // of the record that names them in sync
	Of    map[string]uint64
}

// aged notes the age of another copy.
func (m *Member) aged(node string, age uint64) {
	if a := &m.ages; age > a.known[node] {
		a.known[node] = age
		a.rev++
	}
}

// stamp adds to a change of the durable part what it has to carry: the next age of a good
// copy, and the others' ages if they are news. It gives what is to be done at its end.
func (m *Member) stamp(p *Persist, then func(Result)) func(Result) {
	a := &m.ages
	if p.Config != nil {
		all := p.Config.Members()
		in := p.Config.InSync(m.o.Node)
		if in && !a.in {
			a.least = max(a.least, lifeAge(p.Config.Epoch))
		}
		if o := p.Config.Other(m.o.Node); o != nil && o.State == NewCopy && !fault.Off(fault.ReplicaWholeFirst) {
			a.least = max(a.least, lifeAge(o.Since)) // somebody may remember the copy before this one
		}
		a.in = in
		maps.DeleteFunc(a.known, func(node string, _ uint64) bool { return !slices.Contains(all, node) })
	}
	if a.kept != a.rev {
		p.Ages = maps.Clone(a.known)
		if p.Sync = p.Sync || len(p.Clear) > 0; p.Sync {
			a.kept = a.rev
		}
	}
	if m.blank || len(p.Add) == 0 && a.least < a.next {
		return then
	}
	a.next = max(a.next, a.least) + 1
	p.Age, p.Sync = a.next, true
	a.raised, a.touches = m.now, m.act.touches
	return func(r Result) {
		if r.Err == nil {
			a.own = max(a.own, p.Age)
			a.rev++
		}
		if then != nil {
			then(r)
		}
	}
}

// save makes the ages of the others durable that nothing else has carried there for a while:
// if all members end now, and one comes back with an older state, somebody has to know.
func (m *Member) save() {
	const lull = time.Second
	if a := &m.ages; m.now.Sub(a.saved) >= lull {
		if a.saved = m.now; a.kept != a.rev && m.inst.UUID != "" {
			m.persist(&Persist{Sync: true}, nil)
		}
	}
}

// turnOlder raises the age of a good copy to which only extents are written that its
// activity log has already.
func (m *Member) turnOlder() {
	a := &m.ages
	if !a.in || m.blank || m.act.touches == a.touches || a.raised != 0 && m.now.Sub(a.raised) < m.o.AgeEvery {
		return
	}
	a.least = max(a.least, a.next)
	m.persist(&Persist{}, nil)
}

// register has the record remember the ages of the in-sync copies.
func (m *Member) register() {
	a := &m.ages
	if m.term == nil || m.term.phase != serving || len(m.rec.Members()) == 1 {
		return
	}

	// The record forgets who leaves the set, and hears at once of who comes back.
	maps.DeleteFunc(a.asked, func(node string, _ env.Boot) bool { return !m.rec.InSync(node) })
	news := Ages{m.rec.Epoch, map[string]uint64{}}
	for _, n := range m.rec.ISR {
		age, pause := a.own, m.o.AgeEvery
		if n != m.o.Node {
			age = m.peer(n).age
		}
		if lifeOf(age) > lifeOf(a.logged[n]) {
			pause = min(pause, time.Second) // it has just come into the set
		}
		if at := a.asked[n]; age > max(a.logged[n], firstAge) && (at == 0 || m.now.Sub(at) >= pause) {
			a.asked[n], news.Of[n] = m.now, age
		}
	}
	if len(news.Of) > 0 {
		m.ready().Ages = &news
	}
}

// Recall hands in the ages that the record remembers, of the same state as the last
// Configure or a newer one, and is called between it and Attest: no member asks for a
// promotion that does not know whether its disk was put back.
func (m *Member) Recall(ages map[string]uint64, now env.Boot) {
	m.at(now)
	if fault.Off(fault.ReplicaRecordsAges) {
		ages = nil
	}
	m.ages.logged = ages
	for n, age := range ages {
		switch {
		case n != m.o.Node:
			m.aged(n, age)
		case age > m.ages.next && m.rec.InSync(n):
			m.revert(age)
			if m.term != nil {
				m.stop()
			}
		}
	}
	m.ctl = true
	m.settle()
}

// Last is what is to be remembered when a member ends in order, behind everything else.
func (m *Member) Last() *Persist {
	p := &Persist{Age: m.ages.own, Ages: maps.Clone(m.ages.known), Sync: true}
	if m.lossy != nil {
		p.Boot = unflushed // also if failFlush came too late to say so
	}
	return p
}

// news are the ages that p was not told yet, nil if there are none.
func (m *Member) news(p *peer) []Range {
	a := &m.ages
	if p.ages == a.rev {
		return nil
	}
	p.ages = a.rev
	if a.toldRev != a.rev || a.toldAt != m.rec.Epoch {
		a.toldRev, a.toldAt, a.told = a.rev, m.rec.Epoch, nil
		for _, n := range m.rec.Members() {
			age := a.known[n]
			if n == m.o.Node {
				age = a.own
			}
			a.told = append(a.told, Range{Len: int64(age)})
		}
	}
	return a.told
}

// hear takes the ages that the primary of c tells. It may know of this copy what the copy
// itself does not.
func (m *Member) hear(c *Config, told []Range) {
	if len(told) == 0 {
		return
	}
	for i, n := range c.Members() {
		switch {
		case i >= len(told):
		case n != m.o.Node:
			m.aged(n, uint64(told[i].Len))
		case uint64(told[i].Len) > m.ages.next && !fault.Off(fault.ReplicaAges):
			m.revert(uint64(told[i].Len))
		}
	}
}

// revert: this copy was put back from an age to an older state.
func (m *Member) revert(from uint64) {
	m.ages.old = !m.blank || m.ages.old
	m.blank, m.ages.least = true, max(m.ages.least, from)
}

// chosen: an operator has made this very copy the truth, as old as it is, and whatever it
// remembers. The lineage of a forced quorum chooses no replica.
func (m *Member) chosen(old *Config) {
	if m.blank && old.UUID != "" && m.rec.Lineage != old.Lineage && m.rec.Primary == m.o.Node && !m.rec.RolledBack() {
		m.blank, m.ages.old = false, false
		m.persist(&Persist{Boot: m.o.Boot, Sync: true}, nil)
	}
}

// reverted tells whether p, which says how old its copy is, was put back to an older state.
func (m *Member) reverted(p *peer, age uint64) bool {
	return age < m.ages.known[p.node] && !fault.Off(fault.ReplicaAges)
}

// returned looks at the age with which a member comes back. An older state is as good as none.
func (m *Member) returned(p *peer, msg *Message) {
	p.old = m.reverted(p, msg.Seq) && (msg.Flags&flagBlank == 0 || msg.Seq > firstAge)
	if p.old {
		msg.Flags |= flagBlank
	}
	p.ageless = msg.Seq == 0
	m.aged(p.node, msg.Seq)
}

// settled: p is in sync, after all that it lacked was copied. If it does not count its
// age, what was remembered says nothing about it any more.
func (m *Member) settled(p *peer) {
	if p.ageless && m.ages.known[p.node] != 0 {
		delete(m.ages.known, p.node)
		m.ages.rev++
	}
}

// reckon looks at what the others remember of this copy. Where another in-sync member
// knows of a later state, this one must not serve. Where none is left to do so the older
// state is what there is: then nobody else's copy is like it.
func (m *Member) reckon() {
	for _, p := range m.peers {
		knows := uint64(p.status.Len)
		if !p.hello || knows <= m.ages.next || m.blank || fault.Off(fault.ReplicaAges) {
			continue
		}
		switch {
		case m.rec.InSync(p.node) && m.rec.InSync(m.o.Node):
			m.revert(knows)
			if m.term != nil {
				m.stop()
			}
		case m.term != nil && m.term.phase == serving && m.maps[p.node] != nil:
			all := []Range{{0, m.rec.Size}}
			m.maps[p.node].markAll(all)
			m.ages.least = max(m.ages.least, knows)
			m.persist(&Persist{Mark: []Mark{{Peer: p.node, Since: m.maps[p.node].since, Ranges: all}}, Sync: true}, nil)
		}
	}
}
