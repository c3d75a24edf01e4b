package target

import (
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

type r2t struct {
	ttt, sn     uint32 // target transfer tag, R2TSN
	again       bool   // recovery R2T for lost data
	off, length uint32
	got         uint32
	dataSN      uint32
}

// maxTombs bounds the tags that are remembered for stray Data-Out.
const maxTombs = 4096

// receive reads n bytes of the current data segment to offset off and discards data beyond want. It
// runs on the connection's reader. s.mu is held on entry and on return, but released in between.
func (t *task) receive(off, n int) error {
	keep := 0
	if !t.aborted && t.state == stateReceive {
		keep = min(n, max(0, t.want-off))
		t.reading = true
	}
	t.s.mu.Unlock()
	var err error
	if keep > 0 {
		err = t.c.r.ReadData(t.buf.B[off : off+keep])
	}
	if err == nil {
		err = t.c.r.DiscardData()
	}
	t.s.mu.Lock()
	t.reading = false
	if t.aborted && t.state == stateReceive {
		t.s.mu.Unlock()
		t.end()
		t.s.mu.Lock()
	}
	return err
}

// unsolicitedEnd returns the offset at which unsolicited data ends.
func (t *task) unsolicitedEnd() int {
	return int(min(uint64(t.edtl), uint64(t.s.params.FirstBurstLength)))
}

// advance takes the next step for a delivered task: it waits for unsolicited data, requests more
// data, or moves the task to the range queue. s.mu is held on entry and released on return.
func (t *task) advance(own bool) (run *task) {
	s := t.s
	switch {
	case !t.due || !t.final || t.aborted || t.state != stateReceive:
		s.mu.Unlock()
	case t.verdict != nil:
		s.mu.Unlock()
		t.respond(*t.verdict)
	case t.dismissed:
		complete := len(t.r2ts) == 0
		if s.mu.Unlock(); complete {
			t.cancel()
		}
	case t.arrived < t.want || len(t.holes) > 0 || t.again > 0:
		t.sendR2Ts()
		s.mu.Unlock()
	default:
		return t.ready(own)
	}
	return nil
}

// sendR2Ts sends as many R2Ts as the session's parameters allow.
func (t *task) sendR2Ts() {
	p := &t.s.params
	t.asked = max(t.asked, t.next)
	send := func(r r2t) {
		r.ttt, r.sn = t.c.ttt(), t.r2tSN
		t.r2tSN++
		t.r2ts = append(t.r2ts, r)
		t.c.queue(response{pdu: r.pdu(t)})
	}
	for len(t.r2ts) < p.MaxOutstandingR2T && len(t.holes) > 0 { // recovery R2Ts (RFC 7143 7.8)
		t.again++
		send(r2t{again: true, off: t.holes[0].off, length: t.holes[0].length})
		t.holes = slices.Delete(t.holes, 0, 1)
	}
	for len(t.r2ts) < p.MaxOutstandingR2T && t.asked < t.want {
		n := min(t.want-t.asked, p.MaxBurstLength)
		send(r2t{off: uint32(t.asked), length: uint32(n)})
		t.asked += n
	}
}

// discardDataOut makes the connection silently discard stray Data-Out for a task that ended early.
// s.mu is held.
func (c *conn) discardDataOut(itt uint32) {
	if len(c.tombs) >= maxTombs {
		clear(c.tombs)
	}
	c.tombs[itt] = struct{}{}
}

func (c *conn) onDataOut(b *iscsi.BHS) error {
	var p iscsi.DataOut
	if err := p.Decode(b); err != nil {
		return err
	}

	s := c.s
	n := c.r.DataLen()
	s.mu.Lock()
	t := s.tasks[p.ITT]
	if t == nil || t.aborted || t.c != c {
		_, known := c.tombs[p.ITT]
		s.mu.Unlock()
		if known || t != nil && t.c == c {
			return c.r.DiscardData()
		}
		return &iscsi.ProtocolError{Reason: iscsi.RejectInvalidField, Opcode: iscsi.OpDataOut,
			Why: "no such task on this connection"}
	}
	if t.state != stateReceive || t.verdict != nil && !t.due {
		// The data is surplus or belongs to a failed task, so discard it.
		s.mu.Unlock()
		return c.r.DiscardData()
	}

	i, code, why := t.checkDataOut(&p, n)
	if why != "" {
		// A bad sequence fails the task immediately, and further data for it is discarded. The task
		// must neither complete with GOOD nor hang.
		c.discardDataOut(t.itt)
		t.final = true
		t.verdict = &outcome{status: scsi.StatusCheckCondition, sense: scsi.Check(scsi.AbortedCommand, code)}
		c.log.Warn("bad Data-Out", zap.String("why", why), zap.Uint32("itt", p.ITT), zap.Uint32("ttt", p.TTT),
			zap.Uint32("data_sn", p.DataSN), zap.Uint32("offset", p.Offset), zap.Int("length", n))
		t.advance(true) // unlocks; with a verdict there is nothing to run
		return c.r.DiscardData()
	}

	lost := t.receive(int(p.Offset), n)
	if lost != nil && !c.dataLost(lost) {
		s.mu.Unlock()
		return lost
	}
	if lost != nil {
		s.countProtocol(lost)
		c.reject(b, iscsi.RejectDataDigest) // must precede the recovery R2T
		t.recordLostData(int(p.Offset), n)
		if t.recoveries > maxRecoveries && t.verdict == nil {
			c.discardDataOut(t.itt)
			t.final = true
			t.verdict = &outcome{status: scsi.StatusCheckCondition,
				sense: scsi.Check(scsi.AbortedCommand, scsi.ASCProtocolCRC)}
		}
	}
	if i < 0 {
		t.arrived += n
		t.next += n
		t.unsolSN++
		t.final = p.Final
	} else {
		r := &t.r2ts[i]
		if !r.again {
			t.arrived += n
		}
		r.got += uint32(n)
		r.dataSN++
		if p.Final {
			if r.again {
				t.again--
			}
			t.r2ts = append(t.r2ts[:i], t.r2ts[i+1:]...)
		}
	}
	if run := t.advance(true); run != nil {
		return c.carryOut(run)
	}
	return nil
}

// checkDataOut validates a Data-Out of n bytes. It returns the index of the matching R2T, -1 for
// unsolicited data, or the reason why the PDU is invalid. s.mu is held.
func (t *task) checkDataOut(p *iscsi.DataOut, n int) (i int, code scsi.ASC, why string) {
	wrong := func(code scsi.ASC, why string) (int, scsi.ASC, string) { return 0, code, why }
	if p.TTT == iscsi.ReservedTag {
		end := t.unsolicitedEnd()
		switch {
		case t.final:
			return wrong(scsi.ASCUnexpectedUnsolicited, "unsolicited data after the final bit")
		case p.DataSN != t.unsolSN:
			return wrong(scsi.ASCDataPhase, "DataSN is out of order")
		case uint64(p.Offset) != uint64(t.next):
			return wrong(scsi.ASCDataOffset, "buffer offset is out of order")
		case uint64(p.Offset)+uint64(n) > uint64(end):
			return wrong(scsi.ASCTooMuchWriteData, "unsolicited data exceeds FirstBurstLength or the expected length")
		case p.Final && t.next+n < end && t.next+n < t.want && t.verdict == nil:
			// §11.3.1: with F=0 the initiator sends FirstBurstLength bytes or all.
			return wrong(scsi.ASCNotEnoughUnsolicited, "unsolicited data ends early")
		case !p.Final && t.next+n >= end:
			return wrong(scsi.ASCDataPhase, "the final bit is missing at the end of the first burst")
		}
		return -1, 0, ""
	}

	i = slices.IndexFunc(t.r2ts, func(r r2t) bool { return r.ttt == p.TTT })
	if i < 0 {
		return wrong(scsi.ASCInvalidTTT, "target transfer tag is not outstanding")
	}

	r := &t.r2ts[i]
	switch {
	case p.LUN != t.wireLUN:
		return wrong(scsi.ASCDataPhase, "LUN differs from the command's")
	case p.DataSN != r.dataSN:
		return wrong(scsi.ASCDataPhase, "DataSN is out of order")
	case uint64(p.Offset) != uint64(r.off)+uint64(r.got):
		return wrong(scsi.ASCDataOffset, "buffer offset is out of order")
	case uint64(r.got)+uint64(n) > uint64(r.length):
		return wrong(scsi.ASCTooMuchWriteData, "more data than the R2T asked for")
	case p.Final != (r.got+uint32(n) == r.length):
		return wrong(scsi.ASCDataPhase, "the final bit does not coincide with the end of the sequence")
	}
	return i, 0, ""
}
