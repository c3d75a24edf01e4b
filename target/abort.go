package target

import (
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// A task is *aborted* if its initiator expects no response: the initiator has requested the abort, or
// has lost the connection. A task is *dismissed* if the cause is elsewhere: another nexus, or the
// removal of its LUN. Its initiator would wait until a timeout, which QEMU does not have, so a dismissed
// task gets a response. That is the real status if the task was already in the backend, and BUSY if it
// has had no effect. Every initiator repeats a command after BUSY, which is not true of TASK ABORTED.

// group counts tasks that have to end before done is called.
type group struct {
	n    atomic.Int32
	done func()
}

func (g *group) hold() { g.n.Add(1) }

func (g *group) release() {
	if g.n.Add(-1) < 0 {
		g.done()
	}
}

// abort ends tasks that match without a response and calls done when the last
// of them has left the backend, at once if there is none.
func (s *session) abort(match func(*task) bool, done func()) {
	g := &group{done: done}
	s.abortInto(g, match)
	g.release()
}

// abortInto aborts the tasks that match, and returns their number. g waits until they have ended.
func (s *session) abortInto(g *group, match func(*task) bool) int {
	return s.stopTasks(g, match, false)
}

// dismissInto dismisses the tasks that match, and returns their number. g waits until none of them is
// in the backend or can reach it.
func (s *session) dismissInto(g *group, match func(*task) bool) int {
	return s.stopTasks(g, match, true)
}

func (s *session) stopTasks(g *group, match func(*task) bool, dismiss bool) (n int) {
	var now []*task
	var waves []func()
	s.mu.Lock()
	if !dismiss { // a held command never runs, so only its initiator has a reason to end it
		s.abortHeld(match)
	}
	for _, t := range s.tasks {
		if !match(t) {
			continue
		}
		n++
		t.dismissed = dismiss && (t.dismissed || !t.aborted)
		if t.dismissed && t.state == stateReceive {
			// The response must wait for the requested data (RFC 7143 11.4.2), but no other task
			// may wait for an initiator that does not send it.
			if u, w := t.lu, t.wave; w != nil {
				t.wave, waves = nil, append(waves, func() { u.leaveWave(w) })
			}
			continue
		}
		g.hold()
		t.ends = append(t.ends, g.release)
		if !t.aborted && t.interrupt() {
			now = append(now, t)
		}
	}
	s.mu.Unlock()
	for _, t := range now {
		t.cancel()
	}
	for _, leave := range waves {
		leave()
	}
	return n
}

// interrupt keeps the task from starting. It reports whether the caller must cancel the task, because
// no other goroutine will. s.mu is held.
func (t *task) interrupt() bool {
	t.aborted = true
	if t.onAbort != nil {
		t.onAbort()
	}
	if t.state != stateQueue {
		return t.state == stateReceive && !t.reading
	}
	ok, comes := t.lu.order.cancel(t)
	if ok || comes {
		return ok
	}
	ok, ready := t.lu.ranges.cancel(&t.lock)
	if len(ready) > 0 {
		t.lu.pool.submit(ready...)
	}
	return ok
}

// cancel finishes an aborted or dismissed task that has had no effect.
func (t *task) cancel() {
	t.s.mu.Lock()
	dismissed := t.dismissed
	t.s.mu.Unlock()
	if !dismissed {
		t.end()
		return
	}
	t.respond(outcome{status: scsi.StatusBusy})
	t.c.kick()
}
