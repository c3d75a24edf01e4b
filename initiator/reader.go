package initiator

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

func protocolError(format string, a ...any) error {
	return fmt.Errorf("%w: %w", ErrProtocol, fmt.Errorf(format, a...))
}

// read is the loop of the reader goroutine.
func (l *link) read() error {
	s := l.s
	for {
		h, err := l.r.Next()
		if err != nil {
			if errors.Is(err, io.EOF) {
				return fmt.Errorf("%w: end of stream", ErrDropped)
			}
			var pe *iscsi.ProtocolError
			if errors.As(err, &pe) || errors.Is(err, iscsi.ErrHeaderDigest) {
				return protocolError("%w", err)
			}
			return fmt.Errorf("%w: %w", ErrDropped, err)
		}
		l.lastRecv.Store(int64(time.Since(s.start)))
		if err := l.pdu(h); err != nil {
			switch {
			case errors.Is(err, iscsi.ErrDataDigest) && l.recovers():
				if err = l.lostPDU(h); err == nil {
					continue
				}
				return err
			case errors.Is(err, iscsi.ErrDataDigest):
				return protocolError("%w", err) // the only option at error recovery level 0 (§7.7)
			case errors.Is(err, ErrProtocol), errors.Is(err, ErrRejected), errors.Is(err, ErrDropped):
				return err
			}
			return fmt.Errorf("%w: %w", ErrDropped, err) // the stream ended in a data segment
		}
	}
}

// windowLocking advances the command window (§4.2.2.1). It ignores a pair with MaxCmdSN below
// ExpCmdSN-1, and never decreases either number.
func (l *link) windowLocking(exp, mx iscsi.Serial) {
	s := l.s
	if mx.Less(exp - 1) {
		return
	}
	s.mu.Lock()
	if s.mu.expCmdSN.Less(exp) {
		s.mu.expCmdSN = exp
	}
	opened := s.mu.maxCmdSN.Less(mx)
	if opened {
		s.mu.maxCmdSN = mx
	}
	if opened {
		for _, o := range s.mu.links {
			if o.mu.cmds.len() > 0 {
				o.kick()
			}
		}
	}
	s.mu.Unlock()
}

// find returns the outstanding task with the tag itt, or nil.
func (s *Session) find(itt uint32) *task {
	slot := int(itt & 0xffff)
	if slot >= len(s.slots) {
		return nil
	}
	t := s.slots[slot]
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.mu.state != taskSent || t.mu.gen != uint16(itt>>16) {
		return nil
	}
	return t
}

// logStrayPDU logs a PDU for a task that is not in flight, usually because it was aborted.
func (l *link) logStrayPDU(op iscsi.Opcode, itt uint32) {
	s := l.s
	s.cfg.Logger.Debug("received a PDU for an unknown task", zap.String("iqn", s.target), zap.Stringer("pdu", op),
		zap.Uint32("itt", itt))
}

func (l *link) pdu(h *iscsi.BHS) error {
	switch op := h.Opcode(); op {
	case iscsi.OpDataIn:
		return l.dataIn(h)
	case iscsi.OpScsiResponse:
		return l.response(h)
	case iscsi.OpR2T:
		return l.r2t(h)
	case iscsi.OpNopIn:
		return l.nopIn(h)
	case iscsi.OpTaskMgmtResp:
		var p iscsi.TaskMgmtResponse
		if err := p.Decode(h); err != nil {
			return protocolError("%w", err)
		}
		if fresh, err := l.handleSequenceNumbers(op, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, true); err != nil || !fresh {
			return err
		}
		l.answered(op, p.ITT, func(c *control) { c.resp = p.Response })
		l.acknowledge() // an aborted task's status no longer waits for its data
		return nil
	case iscsi.OpLogoutResp:
		var p iscsi.LogoutResponse
		if err := p.Decode(h); err != nil {
			return protocolError("%w", err)
		}
		if fresh, err := l.handleSequenceNumbers(op, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, true); err != nil || !fresh {
			return err
		}
		l.answered(op, p.ITT, func(c *control) {
			c.logout = p.Response
			if p.Response != iscsi.LogoutClosed {
				c.err = fmt.Errorf("%w: logout: %s", ErrRejected, p.Response)
			}
		})
		return nil
	case iscsi.OpTextResp:
		var p iscsi.TextResponse
		if err := p.Decode(h); err != nil {
			return protocolError("%w", err)
		}
		data, err := l.r.AppendData(nil)
		if err != nil {
			return err
		}
		if fresh, err := l.handleSequenceNumbers(op, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, true); err != nil || !fresh {
			return err
		}
		l.answered(op, p.ITT, func(c *control) { c.text, c.data = p, data })
		return nil
	case iscsi.OpAsync:
		return l.async(h)
	case iscsi.OpReject:
		return l.reject(h)
	default:
		return protocolError("%s from a target in full feature phase", op)
	}
}

// answered delivers a response to the control request that is waiting for it.
func (l *link) answered(op iscsi.Opcode, itt uint32, set func(*control)) {
	s := l.s
	s.mu.Lock()
	c := s.mu.ctl[itt]
	delete(s.mu.ctl, itt)
	if c != nil {
		set(c)
		if c.apply != nil {
			c.apply()
		}
		close(c.done)
	}
	s.mu.Unlock()
	if c == nil {
		l.logStrayPDU(op, itt)
	}
}

func (l *link) dataIn(h *iscsi.BHS) error {
	var p iscsi.DataIn
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	t := l.take(p.ITT)
	if t == nil {
		l.logStrayPDU(iscsi.OpDataIn, p.ITT)
		if err := l.r.DiscardData(); err != nil && !l.lost(err) {
			return err
		}
		_, err := l.handleSequenceNumbers(iscsi.OpDataIn, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, p.HasStatus)
		return err
	}
	defer l.put(t)
	n := l.r.DataLen()
	again, dup := false, false
	switch {
	case !t.cmd.Read:
		return protocolError("Data-In for a command that does not read")
	case p.DataSN == t.dataSN:
		if int64(p.Offset) != int64(t.next) {
			return protocolError("Data-In is for offset %d, want %d", p.Offset, t.next)
		}
	case !l.recovers():
		return protocolError("Data-In has DataSN %d, want %d", p.DataSN, t.dataSN)
	case t.dataSN < p.DataSN:
		if err := l.askData(t, p.DataSN); err != nil {
			return err
		}
	default:
		again = slices.Contains(t.missing, p.DataSN)
		dup = !again
	}
	if int64(p.Offset)+int64(n) > int64(len(t.in)) {
		return protocolError("Data-In of %d bytes at offset %d does not fit the transfer length %d", n, p.Offset, len(t.in))
	}
	if dup {
		return l.r.DiscardData()
	}
	off := int(p.Offset)
	err := l.r.ReadData(t.in[off : off+n])
	switch {
	case l.lost(err):
		if !again {
			t.missing = append(t.missing, p.DataSN)
		}
		if err := l.snackData(t, p.DataSN, 1); err != nil {
			return err
		}
	case err != nil:
		return err
	default:
		t.got += n
		if again {
			t.missing = slices.DeleteFunc(t.missing, func(sn uint32) bool { return sn == p.DataSN })
		}
	}
	if !again {
		t.dataSN, t.next = p.DataSN+1, off+n
	}
	if p.Ack {
		t.wantAck, t.ackTTT, t.ackLUN = true, p.TTT, p.LUN
	}
	if p.HasStatus && len(t.missing) > 0 {
		l.hold(t, p.StatSN)
	}
	fresh, err := l.handleSequenceNumbers(iscsi.OpDataIn, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, p.HasStatus)
	if err != nil {
		return err
	}
	if len(t.missing) == 0 && t.wantAck {
		t.wantAck = false
		l.push(work{pdu: &iscsi.SNACK{Type: iscsi.SNACKDataACK, LUN: t.ackLUN, ITT: iscsi.ReservedTag, TTT: t.ackTTT,
			BegRun: t.dataSN}})
	}
	if p.HasStatus && fresh {
		return l.status(t, Result{Status: scsi.Status(p.Status), Residual: residual(p.Overflow, p.Underflow, p.Residual)})
	}
	return l.completeHeldStatus(t)
}

func residual(over, under bool, n uint32) int64 {
	switch {
	case over:
		return -int64(n)
	case under:
		return int64(n)
	}
	return 0
}

func (l *link) response(h *iscsi.BHS) error {
	s := l.s
	var p iscsi.ScsiResponse
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	var sense []byte
	if l.r.DataLen() > 0 {
		d, err := l.r.AppendData(nil)
		if err != nil {
			return err
		}
		if sense, _, err = iscsi.ParseSense(d); err != nil {
			return protocolError("%w", err)
		}
	}
	t := s.find(p.ITT)
	if t != nil && t.cmd.Read && l.recovers() && t.dataSN < p.ExpDataSN { // the last Data-In PDUs were lost
		if err := l.askData(t, p.ExpDataSN); err != nil {
			return err
		}
		t.dataSN = p.ExpDataSN
	}
	if t != nil && len(t.missing) > 0 {
		l.hold(t, p.StatSN)
	}
	if fresh, err := l.handleSequenceNumbers(iscsi.OpScsiResponse, p.StatSN, p.ExpCmdSN, p.MaxCmdSN,
		true); err != nil || !fresh {
		return err
	}
	if t == nil {
		l.logStrayPDU(iscsi.OpScsiResponse, p.ITT)
		return nil
	}
	if p.Response != iscsi.ResponseCompleted {
		s.mu.Lock()
		t.mu.err = fmt.Errorf("target failure: iSCSI response %#02x", uint8(p.Response))
		s.finishLocked(t)
		s.mu.Unlock()
		return nil
	}
	return l.status(t, Result{Status: scsi.Status(p.Status), Sense: sense,
		Residual: residual(p.Overflow, p.Underflow, p.Residual)})
}

// complete finishes a task with a status. It first checks that the amount of data transferred
// matches the residual, because after an undetected short read the caller would treat stale memory
// as data.
func (l *link) complete(t *task, r Result) error {
	s := l.s
	switch {
	case t.cmd.Read:
		r.N = t.got
		want := int64(len(t.in))
		if !t.cmd.Bidi && r.Residual > 0 {
			want -= r.Residual
		}
		if r.Status == scsi.StatusGood && int64(t.got) != want && !t.cmd.Bidi {
			return protocolError("command ended GOOD with %d of %d bytes read, residual %d", t.got, len(t.in), r.Residual)
		}
	case t.cmd.Write:
		if r.Residual > int64(len(t.out)) {
			return protocolError("invalid residual count %d for a transfer of %d bytes", r.Residual, len(t.out))
		}
		r.N = len(t.out) - int(max(r.Residual, 0))
	}
	s.mu.Lock()
	t.mu.res = r
	s.finishLocked(t)
	s.mu.Unlock()
	return nil
}

func (l *link) r2t(h *iscsi.BHS) error {
	s := l.s
	var p iscsi.R2T
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	if fresh, err := l.handleSequenceNumbers(iscsi.OpR2T, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, false); err != nil || !fresh {
		return err
	}
	t := s.find(p.ITT)
	if t == nil {
		l.logStrayPDU(iscsi.OpR2T, p.ITT)
		return nil
	}
	switch {
	case !t.cmd.Write:
		return protocolError("R2T for a command that does not write")
	case p.R2TSN != t.r2tSN:
		return protocolError("R2T has R2TSN %d, want %d", p.R2TSN, t.r2tSN)
	case int64(p.Offset)+int64(p.Length) > int64(len(t.out)):
		return protocolError("R2T for [%d,+%d) does not fit the transfer length %d", p.Offset, p.Length, len(t.out))
	case int64(p.Length) > int64(s.p.MaxBurstLength):
		return protocolError("R2T for %d bytes, MaxBurstLength is %d", p.Length, s.p.MaxBurstLength)
	}
	t.r2tSN++
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.mu.r2ts++; t.mu.r2ts > s.p.MaxOutstandingR2T {
		return protocolError("%d R2Ts outstanding, MaxOutstandingR2T is %d", t.mu.r2ts, s.p.MaxOutstandingR2T)
	}
	l.mu.urgent.push(work{t: t, gen: t.mu.gen, lun: p.LUN, ttt: p.TTT, off: int(p.Offset), n: int(p.Length)})
	l.kick()
	return nil
}

func (l *link) nopIn(h *iscsi.BHS) error {
	s := l.s
	var p iscsi.NopIn
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	data, err := l.r.AppendData(nil)
	if err != nil {
		return err
	}
	if fresh, err := l.handleSequenceNumbers(iscsi.OpNopIn, p.StatSN, p.ExpCmdSN, p.MaxCmdSN,
		p.ITT != iscsi.ReservedTag); err != nil || !fresh {
		return err
	}
	if p.ITT != iscsi.ReservedTag {
		l.answered(iscsi.OpNopIn, p.ITT, func(c *control) { c.data = data })
		return nil
	}
	if p.TTT == iscsi.ReservedTag {
		return nil // only updates the sequence numbers
	}
	l.acknowledge()
	l.statuses.owed = l.expStatSN.Load() != uint32(l.statuses.next)
	s.mu.Lock()
	defer s.mu.Unlock()
	// Limit the queued replies, so that a target cannot exhaust our memory with pings.
	if l.mu.urgent.len() > 4*len(s.slots)+1024 {
		return protocolError("too many NOP-In pings")
	}
	l.mu.urgent.push(work{pdu: &iscsi.NopOut{Immediate: true, LUN: p.LUN, ITT: iscsi.ReservedTag, TTT: p.TTT}})
	l.kick()
	return nil
}

func (l *link) async(h *iscsi.BHS) error {
	s := l.s
	var p iscsi.Async
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	data, err := l.r.AppendData(nil)
	if err != nil {
		return err
	}
	if fresh, err := l.handleSequenceNumbers(iscsi.OpAsync, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, true); err != nil || !fresh {
		return err
	}
	s.cfg.Logger.Info("asynchronous message received", zap.String("iqn", s.target), zap.Stringer("event", p.Event),
		zap.Uint16("p1", p.Param1),
		zap.Uint16("p2", p.Param2), zap.Uint16("p3", p.Param3))
	var sense []byte
	if p.Event == iscsi.AsyncSCSI {
		if sense, _, err = iscsi.ParseSense(data); err != nil {
			return protocolError("%w", err)
		}
	}
	if s.cfg.OnAsync != nil {
		s.cfg.OnAsync(p, sense)
	}
	switch p.Event {
	case iscsi.AsyncLogoutRequest:
		s.mu.Lock()
		first := s.mu.closing == nil
		if first {
			s.mu.closing = fmt.Errorf("%w: target asked for logout", ErrClosed)
		}
		s.mu.Unlock()
		if first {
			s.side.Go(func() { s.logoutWhenIdle(time.Duration(p.Param3) * time.Second) })
		}
	case iscsi.AsyncDropConnection:
		err := fmt.Errorf("%w: %s, reconnect after %d s", ErrDropped, p.Event, p.Param2)
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, o := range s.mu.links {
			if o.cid == p.Param1 {
				o.failLocked(err)
			}
		}
	case iscsi.AsyncDropSession:
		s.fail(fmt.Errorf("%w: %s, reconnect after %d s", ErrDropped, p.Event, p.Param2))
		return fmt.Errorf("%w: %s, reconnect after %d s", ErrDropped, p.Event, p.Param2)
	case iscsi.AsyncRenegotiate:
		s.mu.Lock()
		s.controlLocked(&iscsi.TextRequest{Immediate: true, Final: true, TTT: iscsi.ReservedTag},
			iscsi.AppendPair(nil, iscsi.KeyMaxRecvDataSegmentLength, fmt.Sprint(l.p.MaxRecv)), l.renegotiation())
		s.mu.Unlock()
	}
	return nil
}

// reject handles a Reject PDU, whose data segment contains the header of the rejected PDU.
func (l *link) reject(h *iscsi.BHS) error {
	s := l.s
	var p iscsi.Reject
	if err := p.Decode(h); err != nil {
		return protocolError("%w", err)
	}
	data, err := l.r.AppendData(nil)
	if err != nil {
		return err
	}
	if fresh, err := l.handleSequenceNumbers(iscsi.OpReject, p.StatSN, p.ExpCmdSN, p.MaxCmdSN, true); err != nil || !fresh {
		return err
	}
	if len(data) < iscsi.BHSLen {
		return fmt.Errorf("%w: %s (for an unknown PDU)", ErrRejected, p.Reason)
	}
	bad := (*iscsi.BHS)(data)
	why := fmt.Errorf("%w: %s: %s", ErrRejected, bad.Opcode(), p.Reason)
	s.cfg.Logger.Warn("target rejected a PDU", zap.String("iqn", s.target), zap.Stringer("pdu", bad.Opcode()),
		zap.Stringer("reason", p.Reason))
	if p.Reason == iscsi.RejectDataDigest && l.recovers() {
		return l.sendAgain(bad)
	}
	switch bad.Opcode() {
	case iscsi.OpScsiCommand, iscsi.OpSNACK:
		t := s.find(bad.ITT())
		if bad.ITT() == iscsi.ReservedTag {
			break // a status SNACK
		}
		if t == nil {
			return nil // the task has been aborted in the meantime
		}
		s.mu.Lock()
		t.mu.err = why
		s.finishLocked(t)
		s.mu.Unlock()
		return nil
	case iscsi.OpNopOut, iscsi.OpTaskMgmtReq, iscsi.OpTextReq, iscsi.OpLogoutReq:
		s.mu.Lock()
		c := s.mu.ctl[bad.ITT()]
		delete(s.mu.ctl, bad.ITT())
		if c != nil {
			c.err = why
			close(c.done)
		}
		s.mu.Unlock()
		return nil
	}
	return why // a Data-Out, whose command can no longer complete
}
