package target

import (
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// taskOrder enforces task attributes in the task set of a logical unit, which all nexuses share
// (TST 000b; SAM-5 8.6). Tasks are grouped in waves. SIMPLE tasks join the newest wave. An ORDERED
// task forms a wave of its own and starts another behind it. A wave runs when all earlier waves
// have finished, so an ORDERED task waits for all earlier tasks and blocks all later ones. A HEAD
// OF QUEUE task never waits.
//
// A task takes its position when it is delivered, not when its data is complete. An earlier write
// that still waits for its Data-Out therefore stays earlier.
type taskOrder struct {
	mu    sync.Mutex
	first *wave // the running wave
	last  *wave // the wave that new tasks join
}

type wave struct {
	n       int // tasks that have not ended
	ordered bool
	runs    bool
	next    *wave
	held    []*task // complete, and waiting for the waves before
}

func (o *taskOrder) init() {
	o.first = &wave{runs: true}
	o.last = o.first
}

// join assigns a task to a wave. Commands that may always be treated as HEAD OF QUEUE join none
// (SAM-5 8.6.3; they are the commands that never report a unit attention).
func (o *taskOrder) join(t *task) {
	switch t.cdb.Cmd.Op {
	case scsi.OpInquiry, scsi.OpReportLuns, scsi.OpRequestSense:
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch t.attr {
	case iscsi.AttrHead:
		t.wave = o.first
	case iscsi.AttrOrdered:
		t.wave = &wave{ordered: true}
		o.last.next = t.wave
		o.last = &wave{}
		t.wave.next = o.last
	default:
		t.wave = o.last
	}
	t.wave.n++
	if o.first != o.last {
		o.move()
	}
}

// enter reports whether a fully received task may run. If not, leave returns it later.
func (o *taskOrder) enter(t *task) bool {
	if t.wave == nil {
		return true
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !t.wave.runs {
		t.wave.held = append(t.wave.held, t)
		t.turn = turnHeld
	}
	return t.wave.runs
}

// taskTurn records whether a task is held for its turn. It is guarded by taskOrder.mu.
type taskTurn uint8

const (
	turnNone  taskTurn = iota
	turnHeld           // in wave.held
	turnComes          // removed from wave.held, about to be resumed
)

// cancel removes an aborted task from the held tasks and reports in ok whether it did. Otherwise,
// comes reports that resume will handle the task.
func (o *taskOrder) cancel(t *task) (ok, comes bool) {
	if t.wave == nil {
		return false, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if t.turn == turnHeld {
		t.wave.held = slices.DeleteFunc(t.wave.held, func(x *task) bool { return x == t })
		t.turn = turnNone
		return true, false
	}
	return false, t.turn == turnComes
}

// leave removes an ended task from its wave and returns the tasks that may now run.
func (o *taskOrder) leave(w *wave) []*task {
	o.mu.Lock()
	defer o.mu.Unlock()
	w.n--
	return o.move()
}

// move starts the waves that may run. A wave of SIMPLE tasks runs when no ORDERED task precedes it,
// and an ORDERED task runs when no task precedes it.
func (o *taskOrder) move() (ready []*task) {
	for o.first.n == 0 && o.first.next != nil {
		o.first = o.first.next
	}
	empty, free := true, true
	for w := o.first; w != nil && free; w = w.next {
		if w.ordered && !empty {
			free = w.n == 0
			continue
		}
		if !w.runs {
			w.runs = true
			for _, t := range w.held {
				t.turn = turnComes
			}
			ready = append(ready, w.held...)
			w.held = nil
		}
		if w.n > 0 {
			empty = false
			free = !w.ordered
		}
	}
	return ready
}

// resume continues a task that was held.
func (t *task) resume() {
	t.s.mu.Lock()
	o := &t.lu.order
	o.mu.Lock()
	t.turn = turnNone
	o.mu.Unlock()
	if t.aborted {
		t.s.mu.Unlock()
		t.cancel()
		return
	}
	t.lockRange(false)
}

// queueError aborts tasks after a CHECK CONDITION according to QERR in the control mode page (SPC-4
// 7.5.8): 01b aborts the whole task set, and 11b the tasks of the nexus.
func (t *task) queueError() {
	switch t.lu.mode.queueErrors() {
	case 1:
		g := &group{done: func() {}}
		for _, x := range t.s.srv.list() {
			if x.tgt == nil || !x.tgt.has(t.lu) {
				continue
			}
			if n := x.stopTasks(g, func(o *task) bool { return o.lu == t.lu && o != t }, x != t.s); n > 0 && x != t.s {
				x.queueAttention(t.lu, scsi.ASCCommandsCleared)
			}
		}
		g.release()
	case 3:
		t.s.abort(func(o *task) bool { return o.lu == t.lu && o != t }, func() {})
	}
}
