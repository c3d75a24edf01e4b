package core

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// Every in-sync copy may have a reason not to serve: its machine lost power, its disk fails. As
// long as one has none it is waited for. When all of them are heard and have one, the copy goes
// on that is worth the most, so that two faults at once need no person.

// worth of a copy. The order counts: lower is better.
type worth uint8

const (
	sound   worth = iota // nothing speaks against it, or nothing that lasts
	failing              // its store failed something: it has every acknowledged write, its user gets errors
	cut                  // it lost power, or a flush: writes that were not flushed may be gone
	lossy                // and its store fails
	empty                // nobody knows what it holds
)

// worthOf reads the flags that a member tells of itself.
func worthOf(flags uint8) worth {
	switch {
	case flags&flagBlank != 0:
		return empty
	case flags&flagSuspect != 0 && flags&flagBroken != 0:
		return lossy
	case flags&flagSuspect != 0:
		return cut
	case flags&flagBroken != 0:
		return failing
	}
	return sound
}

// flags are what speaks against the own copy. A store that is only full, or slow, is good again
// before long.
func (m *Member) flags() uint8 {
	var f uint8
	if m.suspect || m.lossy != nil {
		f |= flagSuspect
	}
	if m.blank {
		f |= flagBlank
	}
	if m.broken != "" && (!m.full || m.lossy != nil) {
		f |= flagBroken
	}
	return f
}

// greet tells a member what this copy is.
func (m *Member) greet(p *peer) {
	m.send(p, Message{Type: MsgStatus, Epoch: m.inst.Epoch, LSN: m.commit, Lineage: m.lineage, Flags: m.flags(),
		Seq: m.ages.own, Len: int64(m.ages.known[p.node])})
}

// announce tells everybody when that has changed: they may wait for this copy, or it for them. They
// answer with what they are by now.
func (m *Member) announce() {
	f := m.flags()
	if f == m.said {
		return
	}
	m.said = f
	for _, p := range m.peers {
		if p.up {
			p.fresh = false
			m.greet(p)
		}
	}
}

// last tells whether the primary's copy goes on whatever its store says: no other one is in sync,
// or none has turned out to be better.
func (m *Member) last() bool {
	return m.alone() || m.term.asItIs && !slices.ContainsFunc(m.peers, func(p *peer) bool { return p.mode == inSync })
}

// best tells whether this copy is the one to go on with though something speaks against it: no
// other in-sync copy is better.
func (m *Member) best() bool {
	mine := worthOf(m.flags())
	if mine == sound || mine == empty || mine != cut && fault.Off(fault.ReplicaGoesOn) {
		return false
	}
	return !slices.ContainsFunc(m.rec.ISR, m.precedes)
}

// precedes tells whether an in-sync copy has to serve rather than this one, or may have to: one that
// was not heard is waited for. Of several that lost power the highest has the most of what was not
// flushed (SAFETY §1.20).
func (m *Member) precedes(node string) bool {
	if node == m.o.Node {
		return false
	}
	p := m.peer(node)
	if !p.hello || !p.fresh {
		return true
	}
	mine, its := worthOf(m.flags()), worthOf(p.status.Flags)
	switch {
	case its == empty && p.status.Seq != 0 && m.reverted(p, p.status.Seq):
		// One that was put back says so when it has heard this one (reckon). The age alone proves
		// nothing: a good copy has grown older since its status, too.
		return false
	case its == empty && mine != failing:
		return true // perhaps only what it remembers is gone
	case its != mine:
		return its < mine
	case mine != cut:
		return m.o.Node > node
	}
	at, of := LSN{m.inst.Epoch, 0}, LSN{p.status.Epoch, 0}
	c := at.Compare(of)
	if c == 0 {
		c = m.commit.Compare(p.status.LSN)
	}
	return c < 0 || c == 0 && m.o.Node > node
}

// waits says for whom a copy waits that something speaks against.
func (m *Member) waits() string {
	if !m.rec.InSync(m.o.Node) {
		return ""
	}
	var out []string
	for _, n := range m.rec.ISR {
		if m.precedes(n) {
			out = append(out, n)
		}
	}
	if len(out) == 0 {
		return ""
	}
	return "; it waits for " + strings.Join(out, " and ")
}
