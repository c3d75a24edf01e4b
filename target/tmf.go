package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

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
	cleared := func(r iscsi.TaskResp) { s.afterAcks(c, func() { answer(r) }) }
	c.log.Info("task management request received", zap.Stringer("function", p.Function), zap.Stringer("lun", p.LUN),
		zap.Uint32("ref", p.RefTag))
	if s.readOnly && abortsOthers(p.Function) {
		answer(iscsi.TaskRejected)
		return
	}
	if p.Function == iscsi.FuncAbortTask && s.abortHeldTask(p) {
		complete()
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
		t := cmp.Or(s.tasks[p.RefTag], s.heldCommands.byTag[p.RefTag]) // it may become held at any time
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
			s.abort(func(x *task) bool { return x.itt == t.itt && x.cmdSN == t.cmdSN }, complete)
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
		c.srv.clear([]*logicalUnit{ent.lu}, s, p.CmdSN, scsi.ASCCommandsCleared, cleared)
	case iscsi.FuncLUReset:
		c.srv.clear([]*logicalUnit{ent.lu}, s, p.CmdSN, scsi.ASCDeviceReset, cleared)
	case iscsi.FuncTargetWarmReset:
		s.abort(func(t *task) bool { return t.lu == nil && t.state == stateDone && t.precedes(p.CmdSN) }, func() {}) // held
		c.srv.clear(s.tgt.units(), s, p.CmdSN, scsi.ASCBusReset, cleared)
	case iscsi.FuncTargetColdReset:
		// Every session of the target ends, this one last (§11.5.1).
		tgt := s.tgt
		c.srv.clear(tgt.units(), s, p.CmdSN, scsi.ASCPowerOnOccurred, func(r iscsi.TaskResp) {
			if r != iscsi.TaskComplete {
				answer(r)
				return
			}
			for _, x := range c.srv.sessionsOf(tgt) {
				if x != s {
					x.end(errColdReset)
				}
			}
			s.mu.Lock()
			s.leaving = true
			s.mu.Unlock()
			c.queue(response{pdu: &iscsi.TaskMgmtResponse{Response: r, ITT: p.ITT}, last: true})
			c.kick()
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

// clear stops all tasks on the given logical units, here and on their primaries, except those that by
// sent after CmdSN sn. It calls done when those tasks have ended, or with a rejection if a primary has
// not confirmed that. code is the unit attention, and tells a reset from CLEAR TASK SET.
func (s *Server) clear(us []*logicalUnit, by *session, sn iscsi.Serial, code scsi.ASC, done func(iscsi.TaskResp)) {
	ctx, finished := by.beginReset()
	if ctx.Err() != nil {
		return
	}
	var failed atomic.Bool
	g := &group{done: func() {
		if failed.Load() {
			done(iscsi.TaskRejected)
		} else {
			done(iscsi.TaskComplete)
		}
	}}
	requests := &group{done: finished}
	defer requests.release()
	own := func(t *task) bool { return slices.Contains(us, t.lu) && t.precedes(sn) }
	by.discardAllDataOut(own)
	by.abortInto(g, own)
	for _, u := range us {
		s.clearUnit(g, u, by, code)
		g.hold()
		requests.hold()
		s.wg.Go(func() { // can be slow in a cluster; do not block the reader
			defer g.release()
			defer requests.release()
			if err := s.clearCluster(ctx, u, by, code); err != nil {
				failed.Store(true)
				by.log.Warn("rejecting a task management request because the volume's primary has not confirmed it",
					zap.String("volume", u.volume), zap.Error(err))
			}
		})
	}
	g.release()
}

// reset is a reset or a CLEAR TASK SET that may still affect other sessions.
type reset struct {
	cancel context.CancelFunc
	ends   []func() // guarded by session.mu
}

// beginReset registers a reset of the session. The end of the session cancels the context, and then waits for
// the call of finished, so that no reset of a fenced or replaced session takes effect later.
func (s *session) beginReset() (ctx context.Context, finished func()) {
	ctx, cancel := context.WithCancel(context.Background())
	r := &reset{cancel: cancel}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		cancel()
		return ctx, func() {}
	}
	if s.resets == nil {
		s.resets = map[*reset]struct{}{}
	}
	s.resets[r] = struct{}{}
	return ctx, func() {
		cancel()
		s.mu.Lock()
		delete(s.resets, r)
		s.mu.Unlock()
		for _, f := range r.ends {
			f()
		}
	}
}

// cancelResets cancels the resets of a session that has ended, and makes g wait for them.
func (s *session) cancelResets(g *group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.resets {
		g.hold()
		r.ends = append(r.ends, g.release)
		r.cancel()
	}
}

// clearUnit dismisses the tasks of all sessions except by, which may be nil, and queues the unit
// attention. A reset also resets the unit's state on this server.
func (s *Server) clearUnit(g *group, u *logicalUnit, by *session, code scsi.ASC) {
	reset := code != scsi.ASCCommandsCleared
	for _, x := range s.list() {
		if x.tgt == nil || !x.tgt.has(u) {
			continue
		}
		if reset { // also for its sender (SAM-5 7.6), and before a dismissed command can be repeated
			x.queueAttention(u, code)
		}
		if x != by && x.dismissInto(g, func(t *task) bool { return t.lu == u }) > 0 && !reset {
			x.queueAttention(u, code)
		}
	}
	s.holdUntilDrained(g, u.volume)
	if reset {
		u.medium.reset()
		u.mode.reset()
	}
}

// clearCluster clears the tasks on the unit's primary. A reset then releases a RESERVE.
func (s *Server) clearCluster(ctx context.Context, u *logicalUnit, by *session, code scsi.ASC) (err error) {
	if r, ok := u.res.(Replicated); ok {
		err = r.ClearPrimary(ctx, code)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if code == scsi.ASCCommandsCleared {
		return err
	}
	if _, err := u.res.Apply(context.Background(), pr.Request{Kind: pr.KindReset, Nexus: by.nexus}); err != nil {
		s.log.Warn("cannot release the reservation during a reset", zap.String("volume", u.volume), zap.Error(err))
	}
	return err
}

// ClearTasks carries out a reset or a CLEAR TASK SET that another server has received for a volume.
// code is its unit attention. ClearTasks returns nil once the backend holds no command that this server
// had received before the call. The only possible error is that of ctx.
func (s *Server) ClearTasks(ctx context.Context, volume string, code scsi.ASC) error {
	s.mu.Lock()
	u := s.lus[volume]
	s.mu.Unlock()
	done := make(chan struct{})
	g := &group{done: func() { close(done) }}
	if u != nil {
		s.clearUnit(g, u, nil, code)
	} else {
		s.holdUntilDrained(g, volume)
	}
	g.release()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("volume %s: the cleared commands have not completed: %w", volume, ctx.Err())
	}
}
