package initiator

import (
	"errors"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// This file implements error recovery level 1 (RFC 7143 section 7). A PDU that arrives with a bad
// data digest is requested again with a SNACK. A PDU that the target received with a bad data
// digest is retransmitted. A header digest error closes the connection at every level.

// maxSNACKs limits the SNACKs for the data of one command. It also limits the status SNACKs on one
// connection while no status arrives intact and in order.
const maxSNACKs = 256

// recovery is the reader's state for a command with missing Data-In PDUs.
type recovery struct {
	missing []uint32 // DataSNs that were requested again
	snacks  int
	held    bool // the status res, with StatSN stat, is waiting for the missing data
	res     Result
	stat    iscsi.Serial
	wantAck bool // the target requested a DataACK
	ackTTT  uint32
	ackLUN  iscsi.LUN
}

// statuses tracks the StatSNs of a connection. A StatSN in lost or held is not acknowledged, nor is
// any later one, because the target cannot retransmit after an acknowledgment.
type statuses struct {
	next   iscsi.Serial // highest StatSN seen, plus one
	lost   map[iscsi.Serial]bool
	held   map[iscsi.Serial]heldStatus
	snacks int
	// owed is set if the target requested an acknowledgment with a ping while some statuses could
	// not be acknowledged. The target may delay a task management response until they are.
	owed bool
}

type heldStatus struct {
	t   *task
	gen uint16
}

func (l *link) recovers() bool { return l.s.p.ErrorRecoveryLevel > 0 }

// lost reports whether err is a data digest error from which the session can recover.
func (l *link) lost(err error) bool { return l.recovers() && errors.Is(err, iscsi.ErrDataDigest) }

func (l *link) push(w work) {
	l.s.mu.Lock()
	l.mu.urgent.push(w)
	l.s.mu.Unlock()
	l.kick()
}

// handleSequenceNumbers processes a PDU's StatSN and command window. advance means that the PDU
// consumes a StatSN, which must be the next one. If error recovery is enabled, skipped StatSNs are
// requested again instead, and fresh is false for a duplicate.
func (l *link) handleSequenceNumbers(op iscsi.Opcode, stat, exp, mx iscsi.Serial, advance bool) (fresh bool, err error) {
	fresh = true
	if advance {
		st := &l.statuses
		switch {
		case stat == st.next:
			st.next++
			st.snacks = 0
		case !l.recovers():
			return false, protocolError("%s has StatSN %d, want %d", op, stat, st.next)
		case st.next.Less(stat):
			if err := l.requestLostStatus(st.next, stat); err != nil {
				return false, err
			}
			st.next = stat.Add(1)
		case st.lost[stat]:
			delete(st.lost, stat)
		default:
			fresh = false
		}
		l.acknowledge()
	}
	l.windowLocking(exp, mx)
	return fresh, nil
}

// requestLostStatus records the StatSNs in [from, to) as lost and requests them with a SNACK.
func (l *link) requestLostStatus(from, to iscsi.Serial) error {
	st := &l.statuses
	n := to.Diff(from)
	if st.snacks++; st.snacks > maxSNACKs || n < 1 || n > 4096 {
		return protocolError("StatSN %d to %d are missing after %d SNACK requests", from, to, st.snacks)
	}
	if st.lost == nil {
		st.lost = map[iscsi.Serial]bool{}
	}
	for sn := from; sn != to; sn++ {
		st.lost[sn] = true
	}
	l.s.cfg.Logger.Debug("requesting status retransmission", zap.Uint32("stat_sn", uint32(from)), zap.Int32("n", n))
	l.push(work{pdu: &iscsi.SNACK{Type: iscsi.SNACKStatus, ITT: iscsi.ReservedTag, TTT: iscsi.ReservedTag,
		BegRun: uint32(from), RunLength: uint32(n)}})
	return nil
}

// lostPDU handles a data digest error in a PDU other than Data-In. The header is intact, so the PDU
// is requested again if it has a StatSN.
func (l *link) lostPDU(h *iscsi.BHS) error {
	if h.Opcode() == iscsi.OpNopIn && h.ITT() == iscsi.ReservedTag {
		return nil
	}
	stat := h.CmdSN() // StatSN has the offset that CmdSN has in requests
	st := &l.statuses
	switch {
	case stat == st.next:
		st.next++
	case st.next.Less(stat):
		if err := l.requestLostStatus(st.next, stat); err != nil {
			return err
		}
		st.next = stat.Add(1)
	case !st.lost[stat]:
		return nil
	}
	return l.requestLostStatus(stat, stat.Add(1))
}

// acknowledge advances ExpStatSN up to the first lost or held status.
func (l *link) acknowledge() {
	st := &l.statuses
	ack := st.next
	for sn := range st.lost {
		if sn.Less(ack) {
			ack = sn
		}
	}
	if len(st.held) > 0 {
		l.s.mu.Lock()
		for sn, h := range st.held {
			if h.t.mu.gen != h.gen || h.t.mu.state != taskSent { // it was aborted
				delete(st.held, sn)
			} else if sn.Less(ack) {
				ack = sn
			}
		}
		l.s.mu.Unlock()
	}
	if was := l.expStatSN.Swap(uint32(ack)); st.owed && was != uint32(ack) {
		st.owed = ack != st.next
		l.push(work{pdu: &iscsi.NopOut{Immediate: true, ITT: iscsi.ReservedTag, TTT: iscsi.ReservedTag}})
	}
}

// hold defers the acknowledgment of a status whose command is still missing data.
func (l *link) hold(t *task, stat iscsi.Serial) {
	st := &l.statuses
	if st.held == nil {
		st.held = map[iscsi.Serial]heldStatus{}
	}
	st.held[stat] = heldStatus{t, t.mu.gen}
	t.stat = stat
}

// askData requests the Data-In PDUs from the next expected DataSN up to, but not including, end.
func (l *link) askData(t *task, end uint32) error {
	from := t.dataSN
	if end-from > 1<<16 {
		return protocolError("Data-In %d to %d are missing", from, end)
	}
	for sn := from; sn < end; sn++ {
		t.missing = append(t.missing, sn)
	}
	return l.snackData(t, from, end-from)
}

func (l *link) snackData(t *task, from, n uint32) error {
	if t.snacks++; t.snacks > maxSNACKs {
		return protocolError("data of one command is still missing after %d SNACK requests", t.snacks)
	}
	l.s.cfg.Logger.Debug("requesting data retransmission", zap.Uint32("itt", t.cmd.ITT), zap.Uint32("data_sn", from),
		zap.Uint32("n", n))
	l.push(work{pdu: &iscsi.SNACK{Type: iscsi.SNACKData, LUN: t.lun, ITT: t.cmd.ITT, TTT: iscsi.ReservedTag,
		BegRun: from, RunLength: n}})
	return nil
}

// status completes a command, or holds its status until the missing data has arrived.
func (l *link) status(t *task, r Result) error {
	if len(t.missing) == 0 {
		return l.complete(t, r)
	}
	t.held, t.res = true, r
	return nil
}

// completeHeldStatus completes a command whose status was held, if all its data has now arrived.
func (l *link) completeHeldStatus(t *task) error {
	if !t.held || len(t.missing) > 0 {
		return nil
	}
	t.held = false
	delete(l.statuses.held, t.stat)
	l.acknowledge()
	return l.complete(t, t.res)
}

// take is like find, for a task whose buffer the reader is about to fill. The buffer belongs to the
// session until put is called.
func (l *link) take(itt uint32) *task {
	s := l.s
	slot := int(itt & 0xffff)
	if slot >= len(s.slots) {
		return nil
	}
	t := s.slots[slot]
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.mu.state != taskSent || t.mu.gen != uint16(itt>>16) || t.mu.link != l {
		return nil
	}
	t.mu.reading = true
	return t
}

func (l *link) put(t *task) {
	l.s.mu.Lock()
	t.mu.reading = false
	if t.mu.state == taskDone && !t.mu.writing {
		l.s.tokenLocked(t)
	}
	l.s.mu.Unlock()
}

// sendAgain retransmits a PDU that the target received with a bad data digest. A command is resent
// in full with its original CmdSN. Data-Out is not resent, because the target requests it again.
func (l *link) sendAgain(bad *iscsi.BHS) error {
	s := l.s
	s.mu.Lock()
	defer s.mu.Unlock()
	switch bad.Opcode() {
	case iscsi.OpScsiCommand:
		if slot := int(bad.ITT() & 0xffff); slot < len(s.slots) {
			t := s.slots[slot]
			if t.mu.state == taskSent && t.mu.gen == uint16(bad.ITT()>>16) && t.mu.link == l {
				l.mu.urgent.push(work{t: t, gen: t.mu.gen, cmd: true})
			}
		}
	case iscsi.OpDataOut:
	default:
		if c := s.mu.ctl[bad.ITT()]; c != nil {
			l.mu.urgent.push(work{pdu: c.pdu, data: c.out})
		}
	}
	l.kick()
	return nil
}
