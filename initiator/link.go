package initiator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// link is one connection of a session, with a reader and a writer goroutine. The fields in mu are
// guarded by Session.mu.
type link struct {
	s    *Session
	cid  uint16
	conn net.Conn
	r    *iscsi.Reader
	w    *iscsi.Writer
	p    iscsi.Params  // per connection: digests, segment lengths
	wake chan struct{} // there is something to send
	dead chan struct{} // closed by failLocked

	expStatSN atomic.Uint32 // the ExpStatSN to send
	maxSend   atomic.Int32  // the target's current MaxRecvDataSegmentLength
	lastRecv  atomic.Int64  // time.Since(start) in ns
	statuses                // used by the reader

	mu struct {
		err    error // why the connection ended
		cmds   fifo[*task]
		urgent fifo[work]
		ping   bool
		// replaced is set when a new connection with the same CID has reinstated this one at the
		// target.
		replaced bool
	}
}

// errLinkLost means that a request was lost with its connection, but the session is still alive.
var errLinkLost = fmt.Errorf("%w: the connection was lost", ErrDropped)

func newLink(s *Session, w *wire, cid uint16) *link {
	l := &link{s: s, cid: cid, conn: w.conn, r: w.r, w: w.w, p: w.p, wake: make(chan struct{}, 1),
		dead: make(chan struct{})}
	l.statuses.next = w.login.ExpStatSN()
	l.expStatSN.Store(uint32(w.login.ExpStatSN()))
	l.maxSend.Store(int32(w.p.MaxSend))
	l.lastRecv.Store(int64(time.Since(s.start)))
	return l
}

// fail closes the connection. Only the first error is kept.
func (l *link) fail(err error) {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	l.failLocked(err)
}

func (l *link) failLocked(err error) {
	if l.mu.err != nil {
		return
	}
	l.mu.err = err
	close(l.dead)
	_ = l.conn.Close() // unblocks the reader and the writer
}

func (l *link) kick() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// run runs the connection until it fails. It cleans up the connection's tasks only after the reader
// and the writer have exited, because both use the tasks' buffers.
func (l *link) run() {
	var g sync.WaitGroup
	g.Go(func() { l.fail(l.read()) })
	g.Go(func() { l.fail(l.write()) })
	l.watch()
	g.Wait()
	l.removeFromSession()
}

// removeFromSession removes a failed connection from the session. If it was the last one, the
// session ends. Otherwise unsent commands move to another connection, and commands that were sent
// fail. The target terminates them too, because below error recovery level 2 tasks do not outlive
// their connection.
func (l *link) removeFromSession() {
	s := l.s
	s.mu.Lock()
	defer s.mu.Unlock()
	err := l.mu.err
	if s.mu.leaving {
		err = ErrClosed
	}
	i := slices.Index(s.mu.links, l)
	alive := s.mu.err == nil && slices.ContainsFunc(s.mu.links, func(o *link) bool { return o != l && o.mu.err == nil })
	if !alive {
		s.failLocked(err)
	}
	fields := []zap.Field{zap.String("iqn", s.target), zap.Stringer("portal", s.portal), zap.Uint16("cid", l.cid),
		zap.Error(err)}
	switch {
	case alive && s.mu.leaving:
		s.mu.links = slices.Delete(slices.Clone(s.mu.links), i, i+1)
	case alive:
		s.cfg.Logger.Warn("connection closed; the session continues on its other connections", fields...)
		s.mu.links = slices.Delete(slices.Clone(s.mu.links), i, i+1)
	case len(s.mu.links) == 1 || slices.Index(s.mu.links, l) == 0:
		if !errors.Is(s.mu.err, ErrClosed) {
			s.cfg.Logger.Warn("session ended", fields...)
		}
	}
	var lost []*task
	for _, t := range s.slots {
		if t.mu.link != l || t.mu.state == taskFree {
			continue
		}
		busy := t.mu.writing || t.mu.reading
		t.mu.writing, t.mu.reading = false, false
		switch {
		case t.mu.state == taskDone:
			// The task has completed. If the reader or writer still held its buffers, the owner has
			// not been signaled yet. Otherwise it has been, and must not be signaled again.
			if busy {
				s.tokenLocked(t)
			}
		case !alive:
			t.mu.err = s.mu.err
			s.finishLocked(t)
		case t.mu.state == taskQueued:
			o := s.pickLocked()
			t.mu.link = o
			o.mu.cmds.push(t)
			o.kick()
		default:
			lost = append(lost, t)
		}
	}
	l.mu.cmds = fifo[*task]{}
	for itt, c := range s.mu.ctl {
		if c.link == l {
			c.err = errLinkLost
			if !alive {
				c.err = s.mu.err
			}
			close(c.done)
			delete(s.mu.ctl, itt)
		}
	}
	if alive && !s.mu.leaving {
		gens := make([]uint16, len(lost))
		for k, t := range lost {
			gens[k] = t.mu.gen
		}
		done := make(chan struct{})
		replaced := l.mu.replaced || s.mu.adding[l.cid] > 0
		if !replaced {
			s.mu.buried[l.cid] = done
		}
		s.side.Go(func() {
			s.terminateConnTasks(l, replaced, lost, gens)
			s.mu.Lock()
			if !replaced {
				delete(s.mu.buried, l.cid)
			}
			s.mu.Unlock()
			close(done)
		})
	}
}

// terminateConnTasks terminates the commands of a lost connection. It requests that the target
// close the connection. It then sends ABORT TASK for each command that the target may never have
// received. The target treats such a command as received and aborted, so no gap remains in CmdSN
// (RFC 7143 11.5.1).
func (s *Session) terminateConnTasks(l *link, replaced bool, lost []*task, gens []uint16) {
	giveUp := func(err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for i, t := range lost {
			if t.mu.gen == gens[i] && t.mu.state == taskSent {
				t.mu.err = fmt.Errorf("%w: connection %d: %w", ErrDropped, l.cid, l.mu.err)
				s.finishLocked(t)
			}
		}
		if err != nil {
			s.failLocked(err)
		}
	}
	ask := func(p func() iscsi.PDU, c func() *control) (*control, error) {
		for {
			x := c()
			err := s.control(context.Background(), p(), nil, x, s.cfg.AbortTimeout)
			if !errors.Is(err, errLinkLost) || s.Err() != nil {
				return x, err
			}
			s.mu.Lock()
			none := s.pickLocked() == nil
			s.mu.Unlock()
			if none {
				return x, err
			}
		}
	}
	var answer iscsi.LogoutResult
	if !replaced {
		_, err := ask(func() iscsi.PDU {
			return &iscsi.LogoutRequest{Immediate: true, Reason: iscsi.LogoutConnection, CID: l.cid}
		}, func() *control {
			c := &control{}
			c.apply = func() { answer, c.err = c.logout, nil }
			return c
		})
		if err == nil && answer != iscsi.LogoutClosed && answer != iscsi.LogoutCIDNotFound {
			err = fmt.Errorf("%w: logout of connection %d: %s", ErrRejected, l.cid, answer)
		}
		if err != nil {
			giveUp(err)
			return
		}
	}
	for i, t := range lost {
		s.mu.Lock()
		mine := t.mu.gen == gens[i] && t.mu.state == taskSent
		sn, received := t.mu.cmdSN, t.mu.cmdSN.Less(s.mu.expCmdSN)
		lun, itt := t.lun, t.cmd.ITT
		s.mu.Unlock()
		if !mine || received {
			continue
		}
		c, err := ask(func() iscsi.PDU {
			return &iscsi.TaskMgmtRequest{Immediate: true, Function: iscsi.FuncAbortTask, LUN: lun, RefTag: itt,
				RefCmdSN: sn}
		}, func() *control { return &control{} })
		if err == nil && c.resp != iscsi.TaskComplete && c.resp != iscsi.TaskNotFound {
			err = fmt.Errorf("%w: ABORT TASK: %s", ErrTaskManagement, c.resp)
		}
		if err != nil {
			giveUp(err)
			return
		}
	}
	giveUp(nil)
}

// watch pings the target when the connection is silent, and fails the connection if it stays
// silent. It returns when the connection has failed.
func (l *link) watch() {
	s := l.s
	if s.cfg.NopInterval < 0 {
		<-l.dead
		return
	}
	tick := time.NewTicker(max(min(s.cfg.NopInterval, s.cfg.NopTimeout)/4, time.Millisecond))
	defer tick.Stop()
	for {
		select {
		case <-l.dead:
			return
		case <-tick.C:
		}
		silent := time.Since(s.start) - time.Duration(l.lastRecv.Load())
		switch {
		case silent >= s.cfg.NopInterval+s.cfg.NopTimeout:
			l.fail(fmt.Errorf("%w: nothing received for %v", ErrNoAnswer, silent.Round(time.Millisecond)))
		case silent >= s.cfg.NopInterval:
			s.mu.Lock()
			if !l.mu.ping && l.mu.err == nil {
				l.mu.ping = true
				s.controlLocked(&iscsi.NopOut{Immediate: true, TTT: iscsi.ReservedTag}, nil,
					&control{link: l, apply: func() { l.mu.ping = false }})
			}
			s.mu.Unlock()
		}
	}
}

// renegotiation returns the control that handles the response to a text request that declares our
// MaxRecvDataSegmentLength. The target may declare a new value of its own in that response
// (§13.12).
func (l *link) renegotiation() *control {
	c := &control{link: l}
	c.apply = func() {
		pairs, err := iscsi.ParseText(c.data)
		if err != nil {
			return
		}
		for _, p := range pairs {
			if p.Key != iscsi.KeyMaxRecvDataSegmentLength {
				continue
			}
			if n, err := iscsi.ParseNumber(p.Value, 512, iscsi.MaxDataSegment); err == nil {
				l.maxSend.Store(int32(n))
			}
		}
	}
	return c
}

// logoutWhenIdle logs out at the target's request, when the commands in flight have completed or at
// the latest after limit.
func (s *Session) logoutWhenIdle(limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	s.mu.Lock()
	drained := s.drainedLocked()
	s.mu.Unlock()
	if drained != nil {
		select {
		case <-drained:
		case <-s.dead:
			return
		case <-ctx.Done():
		}
	}
	// Use a new timeout. Only the request has to meet the target's deadline, and the response may
	// take longer.
	out, done := context.WithTimeout(context.Background(), s.cfg.LogoutTimeout)
	defer done()
	_ = s.logout(out)
	s.fail(fmt.Errorf("%w: target asked for logout", ErrClosed))
}
