package initiator

import (
	"fmt"
	"runtime"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// write is the loop of the writer goroutine. It sends control requests and solicited data first,
// and then commands as the window allows. All PDUs that are ready are sent with one writev.
func (l *link) write() error {
	s := l.s
	var batch []*task // tasks whose data the codec's writer holds
	flush := func() error {
		err := l.w.Flush()
		if len(batch) > 0 {
			s.mu.Lock()
			for _, t := range batch {
				t.mu.writing = false
				if t.mu.state == taskDone && !t.mu.reading {
					s.tokenLocked(t)
				}
			}
			s.mu.Unlock()
			batch = batch[:0]
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrDropped, err)
		}
		return nil
	}
	yielded := false
	for {
		s.mu.Lock()
		if l.mu.err != nil {
			s.mu.Unlock()
			return l.mu.err
		}
		var err error
		var t *task
		var it work
		var cmd iscsi.ScsiCommand
		switch {
		case l.mu.urgent.len() > 0:
			it = l.mu.urgent.pop()
			if it.pdu != nil {
				stamp(it.pdu, s.mu.cmdSN, iscsi.Serial(l.expStatSN.Load()))
				break
			}
			t = it.t
			if t.mu.gen != it.gen || t.mu.state != taskSent {
				s.mu.Unlock()
				continue // the task completed before all requested data was sent
			}
			if it.cmd {
				cmd = t.cmd
				cmd.CmdSN, cmd.ExpStatSN = t.mu.cmdSN, iscsi.Serial(l.expStatSN.Load())
			} else {
				t.mu.r2ts--
			}
		case l.mu.cmds.len() > 0 && s.mu.cmdSN.LessEq(s.mu.maxCmdSN):
			t = l.mu.cmds.pop()
			t.mu.state = taskSent
			t.mu.cmdSN = s.mu.cmdSN
			s.mu.cmdSN++
			cmd = t.cmd
			cmd.CmdSN, cmd.ExpStatSN = t.mu.cmdSN, iscsi.Serial(l.expStatSN.Load())
		default:
			many := s.mu.inFlight > 1
			s.mu.Unlock()
			if l.w.Pending() > 0 {
				if yielded = many && !yielded; yielded {
					// Yield once before flushing, so that other callers whose commands completed at
					// the same time can queue their next ones.
					runtime.Gosched()
					continue
				}
				if err := flush(); err != nil {
					return err
				}
				continue
			}
			select {
			case <-l.wake:
			case <-l.dead:
			}
			continue
		}
		if t != nil && !t.mu.writing {
			t.mu.writing = true
			batch = append(batch, t)
		}
		s.mu.Unlock()
		l.w.MaxData = int(l.maxSend.Load())
		switch {
		case it.pdu != nil:
			err = l.w.Append(it.pdu, it.data)
		case it.t != nil && !it.cmd:
			err = l.sendData(t, it.lun, it.ttt, it.off, it.n, 0)
		default:
			err = l.sendCommand(t, &cmd)
		}
		if err == nil && l.w.Pending() >= flushAt {
			err = flush()
		}
		if err != nil {
			return err
		}
	}
}

// stamp sets the sequence numbers of a request that is about to be sent.
func stamp(p iscsi.PDU, cmdSN, expStatSN iscsi.Serial) {
	switch p := p.(type) {
	case *iscsi.NopOut:
		p.CmdSN, p.ExpStatSN = cmdSN, expStatSN
	case *iscsi.TaskMgmtRequest:
		p.CmdSN, p.ExpStatSN = cmdSN, expStatSN
	case *iscsi.LogoutRequest:
		p.CmdSN, p.ExpStatSN = cmdSN, expStatSN
	case *iscsi.TextRequest:
		p.CmdSN, p.ExpStatSN = cmdSN, expStatSN
	case *iscsi.SNACK:
		p.ExpStatSN = expStatSN
	}
}

// sendCommand sends a command with its immediate data. If the target accepts unsolicited data, the
// rest of the first burst follows (§4.2.4.2).
func (l *link) sendCommand(t *task, cmd *iscsi.ScsiCommand) error {
	imm, first := 0, 0
	if l.s.p.ImmediateData {
		imm = min(len(t.out), l.w.MaxData, l.s.p.FirstBurstLength)
		first = imm
	}
	if !l.s.p.InitialR2T {
		first = min(len(t.out), l.s.p.FirstBurstLength)
	}
	cmd.Final = first == imm
	cmd.Encode(l.w.Begin())
	if err := l.w.End(t.ahs, t.out[:imm]); err != nil {
		return err
	}
	if first > imm {
		return l.sendData(t, 0, iscsi.ReservedTag, imm, first-imm, 0)
	}
	return nil
}

// sendData sends a sequence of Data-Out PDUs: out[off:off+n].
func (l *link) sendData(t *task, lun iscsi.LUN, ttt uint32, off, n int, dataSN uint32) error {
	if ttt == iscsi.ReservedTag {
		lun = t.lun
	}
	for n > 0 {
		m := min(n, l.w.MaxData)
		do := iscsi.DataOut{Final: m == n, LUN: lun, ITT: t.cmd.ITT, TTT: ttt,
			ExpStatSN: iscsi.Serial(l.expStatSN.Load()), DataSN: dataSN, Offset: uint32(off)}
		do.Encode(l.w.Begin())
		if err := l.w.End(nil, t.out[off:off+m]); err != nil {
			return err
		}
		off, n, dataSN = off+m, n-m, dataSN+1
	}
	return nil
}
