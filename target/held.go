package target

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// A host behind a floating address has no other path, and many such hosts fail a command that gets NOT READY.
// The target therefore *holds* the command while its volume is expected back (SAFETY §4.24). It keeps only the
// command's header, and discards its data. When the wait is over, the command gets BUSY and the initiator sends
// it again. A held command thus never runs, and no fence, reset or rollback has to know about it.

const (
	// maxHeld is the number of held commands that take no place in their session's command window.
	maxHeld = 2048
	// heldInterval is the time between two checks of a session's held commands.
	heldInterval = 50 * time.Millisecond
	// impatientHold limits the hold for an initiator that has aborted a held command. Linux stops all LUNs of
	// a session for its error recovery if the same command times out twice, but it repeats one after BUSY.
	impatientHold = 5 * time.Second
)

// heldCommands is the set of a session's held commands. session.mu guards it.
type heldCommands struct {
	byTag     map[uint32]*task
	perLUN    map[iscsi.LUN]int
	impatient bool
	checking  bool // a timer will call checkHeld
}

func (h *heldCommands) remove(t *task) {
	delete(h.byTag, t.itt)
	if h.perLUN[t.wireLUN]--; h.perLUN[t.wireLUN] == 0 {
		delete(h.perLUN, t.wireLUN)
	}
}

// waitsFor reports whether the session's host waits for a unit that is not ready. u is nil for a LUN that only
// other servers export.
func (s *session) waitsFor(u *logicalUnit) bool {
	a := s.srv.address(s.local)
	return a != nil && slices.Contains(a.Targets, s.tgt.iqn) && (u == nil || !slices.Contains(a.Failed, u.volume)) &&
		!mutation.Off(mutation.AddressHidesMove)
}

// isLate reports whether an outcome says that the volume is not served here now.
func (o *outcome) isLate() bool {
	return o.sense != nil && o.sense.Key == scsi.NotReady &&
		(o.sense.Code == scsi.ASCTransition || o.sense.Code == scsi.ASCStandby || o.sense.Code == scsi.ASCUnavailable)
}

// followsHeld reports whether the session already has a held command for the task's LUN.
func (t *task) followsHeld() bool {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	return t.s.heldCommands.perLUN[t.wireLUN] > 0
}

// hold keeps the header of a task that is ending without an effect, and reports whether it did. An impatient
// initiator has its own timers, so its path checks get the true state. s.mu is held.
func (t *task) hold(now int64) bool {
	s, h := t.s, &t.s.heldCommands
	if h.impatient && t.isPathCheck() {
		return false
	}
	if h.byTag == nil {
		h.byTag, h.perLUN = map[uint32]*task{}, map[iscsi.LUN]int{}
	}
	h.byTag[t.itt] = &task{s: s, c: t.c, itt: t.itt, cmdSN: t.cmdSN, immediate: t.immediate, read: t.read, write: t.write,
		edtl: t.edtl, wireLUN: t.wireLUN, cdb: t.cdb, bad: t.bad, h: t.h, r2tSN: t.r2tSN, since: now, state: stateDone}
	h.perLUN[t.wireLUN]++
	if !h.checking {
		h.checking = true
		time.AfterFunc(heldInterval, s.checkHeld)
	}
	if int32(s.maxCmdSN-s.expCmdSN) < int32(s.limits.depth+1)/2 { // no response announces the free places
		t.c.queue(response{pdu: &iscsi.NopIn{ITT: iscsi.ReservedTag, TTT: iscsi.ReservedTag}})
		t.c.kick()
	}
	return true
}

func (t *task) isPathCheck() bool { return t.bad == nil && t.cdb.Cmd.Op == scsi.OpTestUnitReady }

// findUnit gives a held command the unit that its LUN has now, because a volume gets a new unit when its
// replica opens. s.mu is held.
func (t *task) findUnit() {
	t.lu = nil
	if n, ok := t.wireLUN.Number(); ok {
		if ent := t.s.tgt.entry(scsi.LUN(n)); ent != nil {
			t.lu = ent.lu
		}
	}
}

// abortHeld forgets the held commands that match. s.mu is held.
func (s *session) abortHeld(match func(*task) bool) {
	for _, t := range s.heldCommands.byTag {
		if t.findUnit(); match(t) {
			s.heldCommands.remove(t)
		}
	}
}

// abortHeldTask handles ABORT TASK, and reports whether the request names a held command.
func (s *session) abortHeldTask(p *iscsi.TaskMgmtRequest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.heldCommands.byTag[p.RefTag]
	if t == nil || t.wireLUN != p.LUN {
		return false
	}
	s.heldCommands.remove(t)
	s.heldCommands.impatient = true
	return true
}

// waitReason is what held commands share if they have to wait for the same thing.
type waitReason struct {
	lun iscsi.LUN
	op  Op
}

func (t *task) waitReason() waitReason {
	if t.bad != nil {
		return waitReason{t.wireLUN, OpInquire}
	}
	return waitReason{t.wireLUN, gateOp(t.cdb.Cmd)}
}

// checkHeld returns the held commands whose wait is over to the initiator.
func (s *session) checkHeld() {
	h, probes := &s.heldCommands, map[waitReason]*task{}
	s.mu.Lock()
	for _, t := range h.byTag {
		if probes[t.waitReason()] == nil {
			probes[t.waitReason()] = &task{s: s, wireLUN: t.wireLUN, cdb: t.cdb, bad: t.bad}
		}
	}
	s.mu.Unlock()
	over := map[waitReason]bool{}
	for reason, t := range probes {
		t.findUnit()
		over[reason] = !t.mustWait()
	}

	now := s.srv.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range h.byTag {
		if over[t.waitReason()] || h.impatient && now-t.since > int64(impatientHold) {
			h.remove(t)
			h.impatient = h.impatient && !over[t.waitReason()]
			t.findUnit()
			o := t.retryOutcome()
			t.c.queue(t.response(&o))
			t.c.kick()
		}
	}
	if h.checking = len(h.byTag) > 0; h.checking {
		time.AfterFunc(heldInterval, s.checkHeld)
	}
}

// mustWait reports whether the command would be held if it arrived now.
func (t *task) mustWait() bool {
	if t.lu == nil {
		_, elsewhere := t.lunElsewhere()
		return elsewhere && t.s.waitsFor(nil)
	}
	if t.bad != nil || !t.s.waitsFor(t.lu) {
		return false
	}
	err := t.admitted()
	return err != nil && (&outcome{sense: senseOf(err, t.cdb.Cmd.Effect)}).isLate()
}

// retryOutcome returns the outcome that makes the initiator send a command again. libiscsi ends a login whose
// TEST UNIT READY gets BUSY.
func (t *task) retryOutcome() outcome {
	if t.isPathCheck() {
		return outcome{status: scsi.StatusCheckCondition, sense: scsi.Check(scsi.UnitAttention, scsi.ASCAsymmetricAccessChanged)}
	}
	return outcome{status: scsi.StatusBusy}
}
