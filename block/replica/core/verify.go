package core

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/mutation"
)

// This file compares replicas range by range and makes them equal.
//
// A resync copies from the primary, because the other replica is known to be missing data. A Verify
// finds unrecorded differences between replicas that should be equal, so the primary's data is no
// more trustworthy than any other. A replica whose own data is damaged reports that itself. Among
// the remaining replicas, data held by more than half of all replicas wins. Without such a
// majority, the difference is reported and left in place until an operator chooses the correct
// replica.

// gap is the longest run of equal bytes that is copied anyway to avoid starting a new range.
const gap = 16 << 10

// FUA is the flag for a Write that must be durable on completion. Its value equals block.FUA.
const FUA uint8 = 1

// verificationState is the state of comparing the in-sync replicas with each other.
type verificationState struct {
	// authority is the node whose replica an operator has declared correct, or "".
	authority string
	// unresolved is the number of differing bytes that the running verification left unchanged.
	unresolved int64
	// repaired is the number of local bytes that this process has replaced with data from another
	// replica, during a verification or after a read error.
	repaired int64
}

// Compare starts a verification of the replicas, which Ops of kind Verify then carry out. from is
// the in-sync replica that an operator has declared correct wherever replicas differ, or "".
func (m *Member) Compare(from string) {
	m.verification.authority, m.verification.unresolved = from, 0
}

// Differing returns the number of differing bytes that the verification left unchanged because it
// could not determine which replica is correct.
func (m *Member) Differing() int64 { return m.verification.unresolved }

// opinion is one replica's contents in a range, as a digest for each SumSize block. It has no
// digests if the replica cannot read all of the blocks.
type opinion struct {
	p    *peer // nil for the local replica
	sums []digest
}

// verify requests the checksums of a range from every in-sync replica. Writes to the range wait.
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

// verified completes a Verify. After ErrMedium, the runner tries smaller ranges to locate the
// damage, or retries in case a replica was dropped during the comparison.
func (m *Member) verified(t *task, differ int64, err error) {
	m.unlock(t)
	m.ready().Answers = append(m.ready().Answers, Answer{ID: t.op, Err: err, Differ: differ})
	t.op = 0
	m.free(t)
}

// right returns the index of a replica that has the correct data for block i, or -1 if this cannot
// be determined. word is the index of the replica chosen by an operator, or -1.
func right(copies []opinion, i, word int) int {
	if word >= 0 && copies[word].sums != nil {
		return word
	}
	if mutation.Off(mutation.ReplicaHearsCopies) && copies[0].sums != nil {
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

// plan lists the transfers that make the replicas of a range equal.
type plan struct {
	take         [][]Range // by replica: ranges to copy from it to the local replica
	give         [][]Range // by replica: ranges to copy to it from the local replica, after take
	differ, open int64
}

// takes reports whether the local replica has incorrect data.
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

// decide repairs what can be repaired and counts the remaining differences.
func (m *Member) decide(t *task, copies []opinion, units int) {
	word, damaged, readable := -1, false, false
	for k, c := range copies {
		if m.verification.authority != "" && (k == 0 && m.verification.authority == m.opts.Node || k > 0 && m.verification.authority == c.p.node) {
			word = k
		}
		damaged, readable = damaged || c.sums == nil, readable || c.sums != nil
	}
	switch {
	case word < 0 && m.verification.authority != "":
		m.verified(t, 0, fmt.Errorf("the copy of %s is not in sync any more", m.verification.authority))
		return
	case damaged && units > 1:
		m.verified(t, 0, ErrMedium)
		return
	case !readable:
		// The block may only be unverifiable on every replica after a crash, which sums handles.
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
			// The local replica will change, so nothing may read the range in the meantime,
			// especially not a resync. Repeat the comparison under an exclusive lock.
			m.unlock(t)
			t.excl = true
			m.lock(t)
			return
		}
		if m.pendingCAS != nil {
			m.verified(t, 0, ErrMedium) // the pending CAS may add a replica that has the same bad data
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
			m.verification.unresolved += p.open
			m.verified(t, p.differ, nil)
		})
	})
}

// takeAll copies the correct data from other replicas to the local one, and checks the result
// against their checksums. It handles the end of the term like fetch.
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

// took reports whether the local digests now match those of the replicas that were copied from.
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

// absentLack marks ranges that are about to change locally in the dirty maps of the absent
// replicas, so that they are compared on return. A replica that was about to join the in-sync set
// is dropped and treated the same way.
func (m *Member) absentLack(rs []Range, then func(ok bool)) {
	for _, p := range m.peers {
		if p.mode == counted {
			m.lose(p, "the copy that it was made equal to is mended", 0)
		}
	}
	p := &Persist{Sync: true}
	for peer, d := range m.resync.dirtyMaps {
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

// giveAll overwrites the incorrect ranges of the other replicas with the local data.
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

// level makes the range x of p equal to the local replica. t has locked the range, so no write
// changes it in the meantime, and earlier writes reach p before the checksum request.
func (m *Member) level(p *peer, t *task, x Range, then func(differ int64, ok bool)) {
	m.levelBy(p, t, x, func(then func([]digest, bool)) { m.sums(t, x, then) }, then)
}

// levelAll makes the range x of every replica in the effective set equal to the local replica. It
// reads the local range only once, because reading may repair it. then receives the replicas that
// could not be made equal, and whether the local replica was readable. It is not called if the term
// has ended.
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

// levelBy is like level, but obtains the local checksums from the function own.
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
			its = digests(a.Sums, x.Len) // nil if p cannot read the range, so all of it is copied
		}
		compare()
	})
	own(func(sums []digest, ok bool) {
		mine, failed = sums, failed || !ok
		compare()
	})
}

// sums computes the local checksums of the range x, which t has locked. Damaged blocks are first
// fetched from another replica, possibly the one that is being made equal. Blocks that the store
// cannot verify after a crash also count as damaged, and are accepted unchanged only if no other
// replica has them. It handles the end of the term like fetch.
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

// mistrust marks as in doubt the ranges that the store cannot verify. Like the extents of the
// activity log, they are compared before this replica serves or joins the in-sync set. Their
// extents may already have left the log.
func (m *Member) mistrust(rs []Range) {
	for _, r := range rs {
		m.writes.log.hold(r.Off, r.Off+r.Len, nil, m.now)
		m.writes.ring.q = append(m.writes.ring.q, ringEntry{off: r.Off, end: r.Off + r.Len})
	}
	m.doubt()
}

// differing returns the parts of a range whose digests differ.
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
