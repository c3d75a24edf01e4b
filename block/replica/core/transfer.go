package core

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// Allocation is replicated along with the data. A hole is sent as an Unmap (SAFETY §1.38). A resync
// sends the large holes before any data, so that a replica whose disk is full regains space.

// holes calls then with the holes of the local store in x, which t has locked. It reports no holes
// if the store cannot list them, and does not call then if the term has ended.
func (m *Member) holes(t *task, x Range, then func([]Range)) {
	m.runAction(Action{Kind: Holes, Off: x.Off, Len: x.Len}, func(r Result) {
		if r.Err != nil || mutation.Off(mutation.ReplicaSendsHoles) {
			r.Holes = nil
		}
		if !t.canceled {
			then(r.Holes)
		}
	})
}

// transfer copies the sorted ranges rs, which t has locked, to p. It passes their total length to
// then.
func (m *Member) transfer(p *peer, t *task, rs []Range, then func(int64, bool)) {
	if len(rs) == 0 {
		then(0, true)
		return
	}
	var n int64
	for _, r := range rs {
		n += r.Len
	}
	m.holes(t, Range{rs[0].Off, rs[len(rs)-1].end() - rs[0].Off}, func(holes []Range) {
		data := subtract(rs, holes)
		m.sendRanges(p, t, subtract(rs, data), data, func(ok bool) { then(n, ok) })
	})
}

// sendRanges sends holes and data to p. Each range is a write with its own LSN, so that p keeps it
// in doubt until it is committed. If this primary is interrupted, the next one compares those
// ranges.
func (m *Member) sendRanges(p *peer, t *task, holes, data []Range, then func(ok bool)) {
	left, all := len(holes)+len(data)+1, true
	done := func(ok bool) {
		all = all && ok
		if left--; left == 0 {
			then(all)
		}
	}
	send := func(kind Kind, r Range, from Result) {
		if from.Err != nil || p.mode < following {
			done(false)
			return
		}
		c := m.newTask()
		c.kind, c.data, c.off, c.end = kind, from.Data, r.Off, r.end()
		c.answered, c.sent, c.then = true, p.bit, done
		if t.kind == Verify {
			c.flags = m.repairFlag(t)
		}
		m.assignLSN(c)
		m.sendWrite(p, c)
	}
	for _, r := range holes {
		send(Unmap, r, Result{})
	}
	unread := len(data)
	for _, r := range data {
		m.runAction(Action{Kind: Read, Off: r.Off, Len: r.Len}, func(res Result) {
			if t.canceled {
				return
			}
			send(Write, r, res)
			if unread--; unread == 0 {
				m.park(t)
			}
		})
	}
	if len(data) == 0 {
		m.park(t)
	}
	done(true)
}

// sendHoles runs the first pass of a resync, with as many ranges at a time as window allows. Dirty
// chunks that are holes here become holes on p, and are not read on either side.
func (m *Member) sendHoles(p *peer, window int64) {
	s := p.resync
	for int64(s.units)*resyncUnit < window {
		first, n := s.work.next(s.cursor, MaxLen/ChunkSize)
		if n == 0 || first*ChunkSize >= m.record.Size {
			if s.units == 0 {
				s.holesSent, s.cursor = true, 0
			}
			return
		}
		s.cursor = first + n
		s.units++
		t := m.newUnit(p, first*ChunkSize, min((first+n)*ChunkSize, m.record.Size))
		t.run = func(m *Member, t *task) {
			whole := func(holes []Range) []Range { return wholeChunks(holes, m.record.Size) }
			m.punchHoles(p, t, whole, func(equal []Range) {
				if m.endUnit(t); p.resync != s {
					return // p was dropped in the meantime
				}
				s.units--
				m.needControl = true
				if t.stale {
					return
				}
				for _, r := range equal {
					p.done, s.holes = p.done+r.Len, s.holes+r.Len
					s.work.clear(r.Off, r.end(), m.record.Size)
					m.recordCopied(p, r)
				}
			})
		}
		m.lock(t)
	}
}

// trimAfterCopy deallocates on p what the copy of a unit has allocated around its data, as an extent size hint
// does. A rebuilt replica therefore takes the space of its source, on which its placement relies. The copy is
// complete whatever the outcome.
func (m *Member) trimAfterCopy(p *peer, t *task, copied int64, then func()) {
	if copied == 0 || copied == t.end-t.off || p.mode != following || m.format < FormatWithHoles {
		then()
		return
	}
	m.resume(t, func() { m.punchHoles(p, t, slices.Clip, func([]Range) { then() }) })
}

// punchHoles deallocates on p those holes in the range of t that selected returns, and calls then with
// those that are now holes on both sides. It does not call then if the term has ended.
func (m *Member) punchHoles(p *peer, t *task, selected func([]Range) []Range, then func(equal []Range)) {
	m.holes(t, t.whole(), func(holes []Range) {
		holes = selected(holes)
		send := func(holes, theirs []Range) {
			m.sendRanges(p, t, subtract(holes, theirs), nil, func(ok bool) {
				switch {
				case t.canceled:
				case ok:
					then(holes)
				default:
					then(nil)
				}
			})
		}
		if len(holes) == 0 || m.format < FormatWithHoles {
			send(holes, nil)
			return
		}
		m.park(t)
		m.sendRequest(p, Message{Type: MsgAsk, Kind: Holes, Off: t.off, Len: t.end - t.off}, func(a *Message) {
			switch {
			case t.canceled:
			case a == nil:
				then(nil)
			case len(subtract(holes, a.Ranges)) == 0:
				then(holes)
			default:
				theirs := a.Ranges // an older replica reports none
				m.resume(t, func() {
					m.holes(t, t.whole(), func(now []Range) { // hosts may have filled some since
						send(subtract(holes, subtract(holes, selected(now))), theirs)
					})
				})
			}
		})
	})
}

func (r Range) end() int64 { return r.Off + r.Len }

// wholeChunks returns the chunks that lie completely in the ranges of a volume of size bytes.
func wholeChunks(rs []Range, size int64) (out []Range) {
	for _, r := range rs {
		off, end := (r.Off+ChunkSize-1)/ChunkSize*ChunkSize, r.end()
		if end < size {
			end = end / ChunkSize * ChunkSize
		}
		if off < end {
			out = append(out, Range{off, end - off})
		}
	}
	return out
}

// subtract returns the parts of a that are not in b. Both are sorted.
func subtract(a, b []Range) (out []Range) {
	for _, r := range a {
		for len(b) > 0 && b[0].end() <= r.Off {
			b = b[1:]
		}
		off := r.Off
		for i := 0; i < len(b) && b[i].Off < r.end(); i++ {
			if b[i].Off > off {
				out = append(out, Range{off, b[i].Off - off})
			}
			off = b[i].end()
		}
		if off < r.end() {
			out = append(out, Range{off, r.end() - off})
		}
	}
	return out
}
