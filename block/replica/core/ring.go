package core

import (
	"cmp"
	"maps"
	"slices"
)

// This file tracks the writes that are not known to be on every replica. While a stream is open,
// they are in the ring, which lists the uncommitted writes in order. When the primary, the stream
// or this process changes, no commit will ever arrive for those writes, so they become ranges in
// doubt. The next primary copies these ranges to all replicas (promote.go), or to this replica if
// it has left the in-sync set (resync.go). They stay in doubt until a commit arrives from an epoch
// in which this replica is in sync.

type ringEntry struct {
	lsn      LSN
	off, end int64
}

type ring struct {
	q    []ringEntry
	head int
}

// trackWrite records a write in the ring and the activity log before it goes to the store. t waits
// until its extents are durable.
func (m *Member) trackWrite(t *task) {
	m.holdExtents(t.off, t.end, t)
	if l := m.logLimits(); !m.writes.log.evicting && m.writes.log.unpinned() > min(2*l.target, (l.target+l.primary)/2) {
		m.needControl = true // some extents must be evicted
	}
	m.writes.ring.q = append(m.writes.ring.q, ringEntry{t.lsn, t.off, t.end})
}

// retire removes the writes covered by commit from the ring. The caller has checked that the commit
// was sent under the installed epoch, because an older epoch does not account for replicas that
// have been dropped since.
func (m *Member) retire(commit LSN) {
	if commit.Compare(m.writes.commit) <= 0 {
		return
	}
	m.writes.commit = commit
	r := &m.writes.ring
	for r.head < len(r.q) && r.q[r.head].lsn.Compare(commit) <= 0 {
		e := &r.q[r.head]
		m.writes.log.release(e.off, e.end)
		r.head++
	}
	if len(m.writes.log.delayed) > 0 && !m.writes.log.evicting {
		m.needControl = true // some extents can be evicted now
	}
	if r.head == len(r.q) {
		r.q, r.head = r.q[:0], 0
	} else if r.head > 1024 && r.head > len(r.q)/2 {
		n := copy(r.q, r.q[r.head:])
		r.q, r.head = r.q[:n], 0
	}
}

// moveRingToDoubts turns the ring into ranges in doubt.
func (m *Member) moveRingToDoubts() {
	for _, e := range m.writes.ring.q[m.writes.ring.head:] {
		m.writes.log.release(e.off, e.end)
		m.writes.doubts = append(m.writes.doubts, Range{e.off, e.end - e.off})
		m.writes.log.pin(e.off, e.end)
	}
	m.writes.ring.q, m.writes.ring.head = m.writes.ring.q[:0], 0
	m.writes.doubts = union(m.writes.doubts)
}

// markLogInDoubt marks every extent of the activity log as in doubt.
func (m *Member) markLogInDoubt(size int64) {
	for _, id := range slices.Sorted(maps.Keys(m.writes.log.extents)) {
		off := int64(id) * m.writes.log.extentSize()
		end := off + m.writes.log.extentSize()
		if size > off {
			end = min(end, size)
		}
		m.writes.log.pin(off, end)
		m.writes.doubts = append(m.writes.doubts, Range{off, end - off})
	}
	m.writes.doubts = union(m.writes.doubts)
}

// clearDoubts clears all ranges in doubt.
func (m *Member) clearDoubts() {
	if len(m.writes.doubts) == 0 {
		return
	}
	for _, r := range m.writes.doubts {
		m.writes.log.unpin(r.Off, r.Off+r.Len, m.now)
	}
	m.writes.doubts, m.writes.unsure = nil, false
}

// uncommittedRanges returns the ranges that may not be on every replica.
func (m *Member) uncommittedRanges() []Range {
	out := slices.Clone(m.writes.doubts)
	for _, e := range m.writes.ring.q[m.writes.ring.head:] {
		out = append(out, Range{e.off, e.end - e.off})
	}
	return union(out)
}

// union sorts ranges and merges those that overlap or are adjacent.
func union(rs []Range) []Range {
	if len(rs) < 2 {
		return rs
	}
	slices.SortFunc(rs, func(a, b Range) int { return cmp.Compare(a.Off, b.Off) })
	out := rs[:1]
	for _, r := range rs[1:] {
		if l := &out[len(out)-1]; r.Off <= l.Off+l.Len {
			l.Len = max(l.Len, r.Off+r.Len-l.Off)
		} else {
			out = append(out, r)
		}
	}
	return out
}
