package target

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

func (c *conn) onTaskMgmt(b *iscsi.BHS) error {
	var p iscsi.TaskMgmtRequest
	if err := p.Decode(b); err != nil {
		return err
	}
	u := turn{c: c, f: func() { c.taskMgmt(&p) }}
	if p.Immediate && p.Function != iscsi.FuncAbortTask {
		c.s.runAfterCmdSN(u, p.CmdSN)
		return nil
	}
	c.s.order(u, p.CmdSN, p.Immediate)
	return nil
}

func (c *conn) taskMgmt(p *iscsi.TaskMgmtRequest) {
	s := c.s
	answer := func(r iscsi.TaskResp) {
		c.queue(response{pdu: &iscsi.TaskMgmtResponse{Response: r, ITT: p.ITT}})
		c.kick()
	}

	complete := func() { s.afterAcks(c, func() { answer(iscsi.TaskComplete) }) }
	c.log.Info("task management request received", zap.Stringer("function", p.Function), zap.Stringer("lun", p.LUN),
		zap.Uint32("ref", p.RefTag))
	if s.readOnly && abortsOthers(p.Function) {
		answer(iscsi.TaskRejected)
		return
	}
	var ent *entry
	switch p.Function {
	case iscsi.FuncAbortTask, iscsi.FuncAbortTaskSet, iscsi.FuncClearTaskSet, iscsi.FuncLUReset, iscsi.FuncClearACA:
		if n, ok := p.LUN.Number(); ok {
			ent = s.tgt.entry(scsi.LUN(n))
		}
		if ent == nil {
			answer(iscsi.TaskNoLUN)
			return
		}
	}

	switch p.Function {
	case iscsi.FuncAbortTask:
		s.mu.Lock()
		t := s.tasks[p.RefTag]
		if t != nil && t.wireLUN == p.LUN {
			t.c.discardDataOut(p.RefTag)
			t.forgone = true
		}
		s.mu.Unlock()
		switch {
		case t != nil && t.wireLUN == p.LUN:
			// Consume the CmdSN. A command that has not fully arrived, or that was waiting for its
			// turn on a connection that was just lost, would otherwise leave a gap.
			if !t.immediate {
				s.skipCmdSN(t.cmdSN)
			}
			s.abort(func(x *task) bool { return x == t }, complete)
		case t != nil:
			answer(iscsi.TaskNotFound)
		case s.skipCmdSN(p.RefCmdSN): // not received yet: it counts as received and aborted (§11.5.1)
			answer(iscsi.TaskComplete)
		default:
			answer(iscsi.TaskNotFound)
		}
	case iscsi.FuncAbortTaskSet:
		match := func(t *task) bool { return t.lu == ent.lu && t.precedes(p.CmdSN) }
		s.discardAllDataOut(match)
		s.abort(match, complete)
	case iscsi.FuncClearTaskSet:
		c.srv.clear([]*logicalUnit{ent.lu}, s, p.CmdSN, scsi.ASCCommandsCleared, false, complete)
	case iscsi.FuncLUReset:
		c.srv.clear([]*logicalUnit{ent.lu}, s, p.CmdSN, scsi.ASCDeviceReset, true, complete)
	case iscsi.FuncTargetWarmReset:
		c.srv.clear(s.tgt.units(), s, p.CmdSN, scsi.ASCBusReset, true, complete)
	case iscsi.FuncTargetColdReset:
		// Every session of the target ends, this one last (§11.5.1).
		tgt := s.tgt
		c.srv.clear(tgt.units(), s, p.CmdSN, scsi.ASCPowerOnOccurred, true, func() {
			answer(iscsi.TaskComplete)
			for _, x := range c.srv.sessionsOf(tgt) {
				if x != s {
					x.end(errColdReset)
				}
			}
		})
	case iscsi.FuncClearACA:
		answer(iscsi.TaskFunctionNotSupported) // NormACA is 0: there is never an ACA
	case iscsi.FuncTaskReassign:
		answer(iscsi.TaskReassignNotSupported)
	default:
		answer(iscsi.TaskRejected)
	}
}

var errColdReset = errors.New("target cold reset")

// precedes reports whether the task was sent before its session's task management request with
// CmdSN sn. Later commands are not affected and get their responses (RFC 7143 4.2.3.3). On a single
// connection, everything that has arrived was sent before.
func (t *task) precedes(sn iscsi.Serial) bool {
	return t.immediate || t.s.params.MaxConnections <= 1 || t.cmdSN.Less(sn)
}

// discardAllDataOut remembers the tags of the tasks that match, each on its connection.
func (s *session) discardAllDataOut(match func(*task) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for itt, t := range s.tasks {
		if match(t) {
			t.c.discardDataOut(itt)
		}
	}
}

// clear aborts all sessions' tasks on the given logical units, except those that by sent after
// CmdSN sn. It queues the unit attention code, and calls done when all aborted tasks have ended. If
// reset is set, it also resets the units' state.
func (s *Server) clear(us []*logicalUnit, by *session, sn iscsi.Serial, code scsi.ASC, reset bool, done func()) {
	g := &group{done: done}
	for _, x := range s.list() {
		if x.tgt == nil {
			continue
		}
		for _, u := range us {
			if !x.tgt.has(u) {
				continue
			}
			match := func(t *task) bool { return t.lu == u && (x != by || t.precedes(sn)) }
			x.discardAllDataOut(match)
			n := x.abortInto(g, match)
			if reset || x != by && n > 0 { // a reset also notifies its sender (SAM-5 7.6)
				x.queueAttention(u, code)
			}
		}
	}
	for _, u := range us {
		s.holdUntilDrained(g, u.volume)
	}
	if reset {
		for _, u := range us {
			u.medium.reset()
			u.mode.reset()
			g.hold()
			s.wg.Add(1)
			go func() { // can be slow in a cluster; do not block the reader
				defer s.wg.Done()
				defer g.release()
				if _, err := u.res.Apply(context.Background(),
					pr.Request{Kind: pr.KindReset, Nexus: by.nexus}); err != nil {
					s.log.Warn("cannot release the reservation during a reset", zap.String("volume", u.volume),
						zap.Error(err))
				}
			}()
		}
	}

	g.release()
}
