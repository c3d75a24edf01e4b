package core

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A resync holds a range lock only while it reads the local store, and not while it waits for the
// returning replica (SAFETY §1.62). That is enough, because the replica receives every write in the
// same stream as the requests of the resync, and applies them in that order. Blocks that were equal
// when both sides computed their checksums stay equal, and a copy arrives before any later write. If a
// later write does not reach both sides, it marks the dirty map, and that mark must outlive the
// comparison (SAFETY §1.63).

// newUnit returns a task that compares a range with p. During a promotion no host is waiting, so the
// task keeps its lock throughout.
func (m *Member) newUnit(p *peer, off, end int64) *task {
	t := m.newTask()
	t.off, t.end = off, end
	if p.mode == following && !m.fallsBehind(p) && !mutation.Off(mutation.ResyncHoldsNoLock) {
		t.watch = p.resync.work
	}
	return t
}

// maxBacklog is the number of uncommitted writes from which a returning replica counts as falling behind.
const maxBacklog = 64

// fallsBehind reports whether p is responding, but more slowly than the hosts write. Its resync then keeps
// its locks, which slows the hosts down. Otherwise its backlog would grow until it is dropped.
func (m *Member) fallsBehind(p *peer) bool {
	return len(m.term.window)-m.term.head >= maxBacklog && m.now.Sub(p.progress.last) < m.opts.Beacon
}

// park releases the lock of a resync's task, which is about to wait for the replica. From then on, a
// mark in its range makes the task stale.
func (m *Member) park(t *task) {
	if t.watch == nil {
		return
	}
	m.unlock(t)
	if !slices.Contains(t.watch.parked, t) && !mutation.Off(mutation.ResyncKeepsMarks) {
		t.watch.parked = append(t.watch.parked, t)
	}
}

// resume calls run once a task that may be parked holds its lock again.
func (m *Member) resume(t *task, run func()) {
	if t.watch == nil {
		run()
		return
	}
	t.run = func(*Member, *task) { run() }
	m.lock(t)
}

// endUnit releases a task from newUnit.
func (m *Member) endUnit(t *task) {
	m.unlock(t)
	if d := t.watch; d != nil {
		d.parked, t.watch = slices.DeleteFunc(d.parked, func(o *task) bool { return o == t }), nil
	}
}
