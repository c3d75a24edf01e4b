package core

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// How copies are compared, range by range, and made equal.
//
// A resync copies from the primary: the other one is known to lack something. A Verify
// meets copies that should be equal and are not, and nobody wrote that down, so the
// primary's is as good as any. A copy that finds its own data damaged says so itself.
// Among the others more than half of all copies decide. Where there is no such majority
// the difference stays, and is told, until an operator says whose data are right.

// gap of equal bytes is copied along rather than begun anew behind.
const gap = 16 << 10

// FUA among the Flags of a Write: it is durable when it is done. The value is that of
// block.FUA.
const FUA uint8 = 1

// judge is what the comparison that runs goes by, and what it has found.
type judge struct {
	from string
	open int64
}

// Compare begins a comparison of the copies, which Ops of kind Verify carry out. from is
// the in-sync member whose data an operator calls right wherever copies differ; "": none.
func (m *Member) Compare(from string) { m.judge = judge{from: from} }

// Differing is how many bytes the comparison found that differ and were left so, because
// nothing tells which copy is right.
func (m *Member) Differing() int64 { return m.judge.open }

// opinion is what a copy has in a range: a digest for each SumSize of it, none if it cannot
// read all of them.
type opinion struct {
	p    *peer // nil: the own copy
	sums []digest
}

// verify asks every in-sync member for its sums of a range. Writes to it wait.
func (m *Member) verify(t *task) {
	copies := []opinion{{}}
	for _, p := range m.peers {
		if p.mode == inSync {
			copies = append(copies, opinion{p: p})
		}
	}

	units := int((t.end - t.off + SumSize - 1) / SumSize)
	left, lost := len(copies), false
	said := func(i int, sums []uint32) {
		copies[i].sums = digests(sums, t.end-t.off)
		if left--; left > 0 || t.dead {
			return
		}
		if lost {
			m.verified(t, 0, ErrMedium)
			return
		}
		m.decide(t, copies, units)
	}

	for i := 1; i < len(copies); i++ {
		m.question(copies[i].p, Message{Type: MsgAsk, Kind: Sum, Off: t.off, Len: t.end - t.off}, func(a *Message) {
			if a == nil {
				lost = true
				said(i, nil)
				return
			}
			said(i, a.Sums)
		})
	}
	m.do(Action{Kind: Sum, Off: t.off, Len: t.end - t.off}, func(r Result) { said(0, r.Sums) })
}

// verified ends a Verify. After ErrMedium the runner tries smaller ranges, which tell
// where the damage is, or tries again, as a member may have been lost on the way.
func (m *Member) verified(t *task, differ int64, err error) {
	m.unlock(t)
	m.ready().Answers = append(m.ready().Answers, Answer{ID: t.op, Err: err, Differ: differ})
	t.op = 0
	m.free(t)
}

// right tells which copy has what unit i should hold; -1: nobody can say. word is the
// copy that an operator calls right, or -1.
func right(copies []opinion, i, word int) int {
	if word >= 0 && copies[word].sums != nil {
		return word
	}
	if fault.Off(fault.ReplicaHearsCopies) && copies[0].sums != nil {
		return 0
	}
	best, votes, readable := -1, 0, 0
	for k := range copies {
		if copies[k].sums == nil {
			continue
		}
		readable++
		n := 0
		for _, c := range copies {
			if c.sums != nil && c.sums[i].is(copies[k].sums[i]) {
				n++
			}
		}
		if n > votes {
			best, votes = k, n
		}
	}
	if votes == readable || 2*votes > len(copies) {
		return best
	}
	return -1
}

// plan is what makes the copies of a range equal.
type plan struct {
	take         [][]Range // by copy: what the own one gets from it
	give         [][]Range // by copy: what it gets from the own one, after that
	differ, open int64
}

// takes tells whether the own copy has something wrong.
func (p *plan) takes() bool {
	return slices.ContainsFunc(p.take, func(rs []Range) bool { return len(rs) > 0 })
}

func (m *Member) plan(t *task, copies []opinion, units, word int) plan {
	p := plan{take: make([][]Range, len(copies)), give: make([][]Range, len(copies))}
	for i := range units {
		off := t.off + int64(i)*SumSize
		r := Range{off, min(SumSize, t.end-off)}
		good := right(copies, i, word)
		if good < 0 {
			p.differ, p.open = p.differ+r.Len, p.open+r.Len
			continue
		}
		wrong := false
		for k, c := range copies {
			if c.sums != nil && c.sums[i].is(copies[good].sums[i]) {
				continue
			}
			wrong = true
			if k == 0 {
				p.take[good] = extend(p.take[good], r, 0)
			} else {
				p.give[k] = extend(p.give[k], r, 0)
			}
		}
		if wrong {
			p.differ += r.Len
		}
	}
	return p
}

// decide mends what can be mended and counts the rest.
func (m *Member) decide(t *task, copies []opinion, units int) {
	word, damaged, readable := -1, false, false
	for k, c := range copies {
		if m.judge.from != "" && (k == 0 && m.judge.from == m.o.Node || k > 0 && m.judge.from == c.p.node) {
			word = k
		}
		damaged, readable = damaged || c.sums == nil, readable || c.sums != nil
	}
	switch {
	case word < 0 && m.judge.from != "":
		m.verified(t, 0, fmt.Errorf("the copy of %s is not in sync any more", m.judge.from))
		return
	case damaged && units > 1:
		m.verified(t, 0, ErrMedium)
		return
	case !readable:
		// Or nobody is sure of it after a crash.
		m.sums(t, t.whole(), func(sums []digest, ok bool) {
			if !ok {
				m.verified(t, 0, ErrMedium)
				return
			}
			copies[0].sums = sums
			m.decide(t, copies, units)
		})
		return
	}

	p := m.plan(t, copies, units, word)
	if p.takes() {
		if !t.excl {
			// The own copy changes: nobody may read it meanwhile, least of all to bring another
			// one up to date with it. So all is asked anew, as a writer.
			m.unlock(t)
			t.excl = true
			m.lock(t)
			return
		}
		if m.ask != nil {
			m.verified(t, 0, ErrMedium) // it may count somebody in who has what is wrong here
			return
		}
	}

	m.takeAll(t, copies, &p, func(ok bool) {
		if !ok {
			m.verified(t, 0, ErrMedium)
			return
		}
		m.giveAll(t, copies, &p, func(ok bool) {
			if !ok {
				m.verified(t, 0, ErrMedium)
				return
			}
			m.judge.open += p.open
			m.verified(t, p.differ, nil)
		})
	})
}

// takeAll brings what other copies have right to the own one, and looks whether it is
// what they had. It ends like fetch.
func (m *Member) takeAll(t *task, copies []opinion, p *plan, then func(ok bool)) {
	if !p.takes() {
		then(true)
		return
	}
	left, all := 1, true
	done := func(ok bool) {
		all = all && ok
		if left--; left > 0 || t.dead {
			return
		}
		if !all {
			then(false)
			return
		}
		m.do(Action{Kind: Sum, Off: t.off, Len: t.end - t.off}, func(r Result) {
			if !t.dead {
				then(r.Err == nil && p.took(t, copies, digests(r.Sums, t.end-t.off)))
			}
		})
	}

	m.absentLack(slices.Concat(p.take...), func(ok bool) {
		if t.dead {
			return
		}
		for k, rs := range p.take {
			for _, x := range rs {
				if !ok {
					break
				}
				left++
				m.question(copies[k].p, Message{Type: MsgAsk, Kind: Read, Off: x.Off, Len: x.Len}, func(a *Message) {
					switch {
					case t.dead:
					case a == nil || a.Err != "":
						done(false)
					default:
						m.restore(t, x, a.Data, done)
					}
				})
			}
		}
		done(ok)
	})
}

// took tells whether the own copy, which has now, holds what the others had.
func (p *plan) took(t *task, copies []opinion, now []digest) bool {
	for k, rs := range p.take {
		for _, x := range rs {
			for i := (x.Off - t.off) / SumSize; i < (x.Off+x.Len-t.off+SumSize-1)/SumSize; i++ {
				if i >= int64(len(now)) || !now[i].is(copies[k].sums[i]) {
					return false
				}
			}
		}
	}
	return true
}

// absentLack notes what is about to change on this copy in the maps of those who are away:
// they are compared there when they come back. So is who was about to be in sync.
func (m *Member) absentLack(rs []Range, then func(ok bool)) {
	for _, p := range m.peers {
		if p.mode == counted {
			m.lose(p, "the copy that it was made equal to is mended", 0)
		}
	}
	p := &Persist{Sync: true}
	for peer, d := range m.maps {
		d.markAll(rs)
		p.Mark = append(p.Mark, Mark{Peer: peer, Since: d.since, Ranges: rs})
	}
	if len(p.Mark) == 0 {
		then(true)
		return
	}
	sortMarks(p.Mark)
	m.persist(p, func(r Result) { then(r.Err == nil) })
}

// giveAll overwrites what other copies have wrong with the own one's.
func (m *Member) giveAll(t *task, copies []opinion, p *plan, then func(ok bool)) {
	left, all := 1, true
	done := func(ok bool) {
		all = all && ok
		if left--; left == 0 && !t.dead {
			then(all)
		}
	}
	for k, rs := range p.give {
		if len(rs) > 0 {
			left++
			m.transfer(copies[k].p, t, rs, func(n int64, ok bool) {
				copies[k].p.repaired += n
				done(ok)
			})
		}
	}
	done(true)
}

// level makes the range x of p equal to the own copy. t holds the range, so no
// write changes it meanwhile; what was written before reaches p before the question.
func (m *Member) level(p *peer, t *task, x Range, then func(differ int64, ok bool)) {
	m.levelBy(p, t, x, func(then func([]digest, bool)) { m.sums(t, x, then) }, then)
}

// levelAll makes the range x of every member that counts equal to the own replica. It reads that only
// once, because reading may repair it. then gets the members that could not be made equal, and whether
// the own replica was readable; it is not called if the term has ended.
func (m *Member) levelAll(t *task, x Range, then func(unequal []*peer, readable bool)) {
	m.sums(t, x, func(mine []digest, readable bool) {
		var unequal []*peer
		left := 1
		done := func() {
			if left--; left == 0 && !t.dead {
				then(unequal, readable)
			}
		}
		for _, p := range m.peers {
			if p.mode != inSync && p.mode != counted {
				continue
			}
			left++
			m.levelBy(p, t, x, func(then func([]digest, bool)) { then(mine, readable) }, func(_ int64, ok bool) {
				if !ok {
					unequal = append(unequal, p)
				}
				done()
			})
		}
		done()
	})
}

// levelBy is level with the own sums from a function.
func (m *Member) levelBy(p *peer, t *task, x Range, own func(then func([]digest, bool)), then func(differ int64, ok bool)) {
	var mine, its []digest
	left, failed := 2, false
	compare := func() {
		if left--; left > 0 || t.dead {
			return
		}
		if failed {
			then(0, false)
			return
		}
		m.transfer(p, t, differing(x.Off, x.Off+x.Len, mine, its), then)
	}
	m.question(p, Message{Type: MsgAsk, Kind: Sum, Off: x.Off, Len: x.Len}, func(a *Message) {
		if a == nil {
			failed = true
		} else {
			its = digests(a.Sums, x.Len) // none if it cannot read them: all is copied
		}
		compare()
	})
	own(func(sums []digest, ok bool) {
		mine, failed = sums, failed || !ok
		compare()
	})
}

// sums are those of the own copy for the range x, which t holds. What is damaged is
// fetched from another member first, perhaps the very one that is to be made equal. What
// the store is not sure of after a crash counts as damaged too, and is taken as it is only
// if no other member has it. It ends like fetch.
func (m *Member) sums(t *task, x Range, then func(sums []digest, ok bool)) {
	a := Action{Kind: Sum, Off: x.Off, Len: x.Len}
	m.do(a, func(r Result) {
		if t.dead {
			return
		}
		if r.Err == nil {
			then(digests(r.Sums, x.Len), true)
			return
		}
		bad := r.Bad
		if len(bad) == 0 {
			bad = []Range{x}
		}
		left := len(bad)
		for _, part := range bad {
			m.fetch(t, part, 0, func(bool) {
				if left--; left > 0 || t.dead {
					return
				}
				a.Flags = AsItIs
				m.do(a, func(r Result) {
					if !t.dead {
						then(digests(r.Sums, x.Len), r.Err == nil)
					}
				})
			})
		}
	})
}

// mistrust takes up where the store does not vouch for what it holds: the copies are
// compared there before this one serves or counts, as in the extents of the activity log.
// Those may have left the log already.
func (m *Member) mistrust(rs []Range) {
	for _, r := range rs {
		m.act.hold(r.Off, r.Off+r.Len, nil, m.now)
		m.ring.q = append(m.ring.q, ringEntry{off: r.Off, end: r.Off + r.Len})
	}
	m.doubt()
}

// differing lists where the sums of a range are not the same.
func differing(off, end int64, a, b []digest) []Range {
	var out []Range
	for i := range a {
		if i < len(b) && a[i].is(b[i]) {
			continue
		}
		o := off + int64(i)*SumSize
		out = extend(out, Range{o, min(SumSize, end-o)}, gap)
	}
	return out
}
