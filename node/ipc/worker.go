package ipc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// Handler is implemented by a worker to handle the frames from the control process. OnState and
// OnLease are called one at a time, after the Guard has accepted the frame. They must not block on
// I/O, and should only record the desired state and wake the worker's own loop.
type Handler interface {
	OnState(State)
	OnLease(l Lease, ready bool) // ready is true if the state has reached the lease's minimum
	OnShutdown()
	// Report fills in Gate, LeaseEnd, GateOpens and Detail.
	Report(*Report)
}

// Killer is a Handler that can close sessions. OnKill must not block.
type Killer interface{ OnKill(Kill) }

// QueryHandler is a Handler that responds to informational queries for statistics and events. Answer is
// called concurrently, on separate connections, so that it delays neither states nor leases.
type QueryHandler interface {
	Answer(t Type, body func(any) error) (any, error)
}

// Scrubber is a Handler that can verify volumes. OnScrub must not block.
type Scrubber interface{ OnScrub(Scrub) }

// Server is the worker's end of the link. It outlives every control process.
type Server struct {
	hello WorkerHello
	h     Handler
	log   *zap.Logger
	ln    *net.UnixListener
	wg    sync.WaitGroup
	kick  chan struct{} // a report is due

	mu struct {
		sync.Mutex
		guard    Guard
		refusals uint64
		conns    map[*Conn]uint64 // the incarnation of the control process, or 0 before its hello
		pending  map[uint64]*pending
		seq      uint64
		closed   bool
	}
}

type pending struct {
	req  Request
	sent bool // sent to a control process; guarded by Server.mu
	done chan Reply
}

// ErrNotSent means that a request was abandoned before it was sent to any control process, so it
// has no effect.
var ErrNotSent = errors.New("no control process accepted the request")

// RefusedError means that the control process or the cluster rejected a request, so it has no
// effect.
type RefusedError struct {
	Kind string // of the request
	Code string // error code from package api
	Text string
}

func (e *RefusedError) Error() string { return "request " + e.Kind + ": " + e.Text }

// Listen opens the worker's socket, and replaces a stale socket left by a dead worker. The caller
// must hold the worker's lock file, which ensures that no other process serves the socket.
func Listen(path string, hello WorkerHello, h Handler, log *zap.Logger) (*Server, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	ln, err := sockname.Replace(path)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	hello.Protocol = Protocol
	s := &Server{hello: hello, h: h, log: log, ln: ln, kick: make(chan struct{}, 1)}
	s.mu.conns = map[*Conn]uint64{}
	s.mu.pending = map[uint64]*pending{}
	return s, nil
}

// Serve handles control connections until ctx is done. It then closes all connections and waits for
// its goroutines to exit.
func (s *Server) Serve(ctx context.Context) {
	stop := context.AfterFunc(ctx, func() { _ = s.ln.Close() })
	defer stop()
	s.wg.Go(func() { s.reports(ctx) })
	for {
		c, err := s.ln.Accept()
		if err != nil {
			break
		}
		conn := NewConn(c)
		s.mu.Lock()
		s.mu.conns[conn] = 0
		s.mu.Unlock()
		s.wg.Go(func() {
			err := s.serve(conn)
			_ = conn.Close()
			s.mu.Lock()
			control := s.mu.conns[conn]
			delete(s.mu.conns, conn)
			s.mu.Unlock()
			switch {
			case ctx.Err() != nil:
			case control != 0:
				s.log.Info("connection to the control process closed", zap.String("worker", string(s.hello.Kind)),
					zap.Uint64("control", control), zap.Error(err))
			case !errors.Is(err, io.EOF): // EOF is normal after a one-time query
				s.log.Info("worker socket connection closed", zap.Error(err))
			}
		})
	}
	s.mu.Lock()
	s.mu.closed = true
	for c := range s.mu.conns {
		_ = c.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
}

// serve handles one connection and returns the reason why it ended, which is never nil.
func (s *Server) serve(c *Conn) error {
	var me uint64
	var last State // previous state on this connection
	for {
		t, body, err := c.Recv()
		if err != nil {
			return err
		}
		switch t {
		case TStatus:
			if err := c.Send(TReport, s.report()); err != nil {
				return err
			}
			continue
		case TStats, TEvents, TSetAside:
			a, ok := s.h.(QueryHandler)
			if !ok {
				return fmt.Errorf("this worker does not support the query %s", t)
			}
			v, err := a.Answer(t, body)
			if err != nil {
				return err
			}
			if err := c.Send(t, v); err != nil {
				return err
			}
			continue
		case THello:
			var h ControlHello
			if err := body(&h); err != nil {
				return err
			}
			s.mu.Lock()
			err := s.acceptHello(h)
			if err == nil {
				me = h.Incarnation
				s.mu.conns[c] = me
				for o, x := range s.mu.conns {
					if o != c && x != 0 && x <= me {
						_ = o.Close() // an older control process, or this one's earlier connection
					}
				}
			} else {
				s.mu.refusals++
			}
			hello := s.hello
			hello.Highest, hello.Control = s.mu.guard.Highest(), s.mu.guard.Control()
			var resend []Request
			if err == nil {
				for _, p := range s.mu.pending {
					p.sent = true
					resend = append(resend, p.req)
				}
			}
			s.mu.Unlock()
			if err != nil {
				s.log.Warn("rejected a connection from an outdated control process", zap.Error(err), zap.Int("pid", h.PID))
				_ = c.Send(TRefused, Refused{err.Error()})
				return err
			}
			s.log.Info("accepted a connection from the control process", zap.Uint64("control", me), zap.Int("pid", h.PID))
			if err := c.Send(THello, hello); err != nil {
				return err
			}
			for _, r := range resend {
				if err := c.Send(TRequest, r); err != nil {
					return err
				}
			}
			continue
		}
		if me == 0 {
			return fmt.Errorf("received frame %s before hello", t)
		}
		if err := s.handleFrame(me, t, body, &last); err != nil {
			s.log.Warn("rejected a frame from the control process", zap.String("type", string(t)), zap.Error(err))
			_ = c.Send(TRefused, Refused{err.Error()})
			return err
		}
	}
}

// acceptHello returns an error if the worker must not follow a control process. The caller holds s.mu.
func (s *Server) acceptHello(h ControlHello) error {
	if h.Protocol >= OldestProtocol {
		return s.mu.guard.Hello(h.Incarnation)
	}
	// An operator has returned to the older release. A worker that has never had a state serves
	// nothing, so it exits, and that control process then starts its own worker.
	if s.mu.guard.Highest() == (Stamp{}) {
		s.h.OnShutdown()
	}
	return fmt.Errorf("the control process has protocol version %d, but this worker needs %d", h.Protocol, OldestProtocol)
}

func (s *Server) handleFrame(me uint64, t Type, body func(any) error, last *State) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.guard.Accepts(me) {
		s.mu.refusals++
		return fmt.Errorf("control %d: %w (control %d)", me, ErrBackwards, s.mu.guard.Control())
	}
	switch t {
	case TState:
		var st State
		if err := body(&st); err != nil {
			return err
		}
		if st.Number != last.Number+1 {
			return fmt.Errorf("received state update %d after update %d: the updates in between are missing", st.Number,
				last.Number)
		}
		if err := s.mu.guard.State(st.Stamp); err != nil {
			s.mu.refusals++
			return err
		}
		st.with(last)
		*last = st
		s.h.OnState(st)
	case TLease:
		var l Lease
		if err := body(&l); err != nil {
			return err
		}
		if err := s.mu.guard.Lease(l.Stamp); err != nil {
			s.mu.refusals++
			return err
		}
		s.h.OnLease(l, s.mu.guard.Ready())
	case TReply:
		var r Reply
		if err := body(&r); err != nil {
			return err
		}
		if p := s.mu.pending[r.Seq]; p != nil {
			delete(s.mu.pending, r.Seq)
			p.done <- r
		}
	case TShutdown:
		s.h.OnShutdown()
	case TKill:
		var k Kill
		if err := body(&k); err != nil {
			return err
		}
		if h, ok := s.h.(Killer); ok {
			h.OnKill(k)
		}
	case TScrub:
		var k Scrub
		if err := body(&k); err != nil {
			return err
		}
		if h, ok := s.h.(Scrubber); ok {
			h.OnScrub(k)
		}
	default:
		return fmt.Errorf("unknown frame %q: the control process is newer than this worker", t)
	}
	return nil
}

// Request sends a change request to the control process and waits for the reply, even across
// restarts of that process. A rejected change returns a *RefusedError with the FSM's message.
// ErrNotSent means that ctx was done before the request left this process. After any other error,
// it is unknown whether the change was made.
func (s *Server) Request(ctx context.Context, kind string, body any) (Reply, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return Reply{}, fmt.Errorf("request %s: %w", kind, err)
	}
	s.mu.Lock()
	s.mu.seq++
	p := &pending{req: Request{s.hello.Incarnation, s.mu.seq, kind, b}, done: make(chan Reply, 1)}
	s.mu.pending[p.req.Seq] = p
	var to []*Conn
	for c, x := range s.mu.conns {
		if x != 0 && s.mu.guard.Accepts(x) {
			to = append(to, c)
			p.sent = true
		}
	}
	s.mu.Unlock()
	for _, c := range to {
		_ = c.Send(TRequest, p.req) // a failed send closes the connection; resent after the next hello
	}
	select {
	case r := <-p.done:
		if r.Error != "" {
			return r, &RefusedError{kind, r.Code, r.Error}
		}
		return r, nil
	case <-ctx.Done():
		s.mu.Lock()
		delete(s.mu.pending, p.req.Seq)
		sent := p.sent
		s.mu.Unlock()
		if !sent {
			return Reply{}, fmt.Errorf("request %s: %w: %w", kind, ErrNotSent, ctx.Err())
		}
		return Reply{Seq: p.req.Seq}, fmt.Errorf("request %s: %w", kind, ctx.Err())
	}
}

// Changed causes the next report to be sent immediately.
func (s *Server) Changed() {
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

func (s *Server) report() Report {
	s.mu.Lock()
	r := Report{WorkerHello: s.hello, Refusals: s.mu.refusals}
	r.Highest, r.Control = s.mu.guard.Highest(), s.mu.guard.Control()
	s.mu.Unlock()
	s.h.Report(&r)
	return r
}

func (s *Server) reports(ctx context.Context) {
	t := time.NewTicker(time.Second)
	defer t.Stop()
	told := map[*Conn]*Lists{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-s.kick:
		}
		r := s.report()
		s.mu.Lock()
		to := maps.Clone(s.mu.conns)
		s.mu.Unlock()
		maps.DeleteFunc(told, func(c *Conn, _ *Lists) bool { return to[c] == 0 })
		for c, x := range to {
			if x == 0 {
				continue
			}
			if told[c] == nil {
				told[c] = NewLists()
			}
			if err := c.sendReport(r, told[c]); err != nil {
				s.log.Debug("cannot send a report to the control process", zap.Error(err))
				_ = c.Close()
			}
		}
	}
}

// sendReport sends a report, with its lists as deltas against told.
func (c *Conn) sendReport(r Report, told *Lists) error {
	if r.Volumes != nil {
		r.VolumeChanges, r.SessionChanges = told.Encode(r.Volumes, r.Sessions)
	}
	return c.Send(TReport, r)
}

// Incarnation returns the ID of this worker process.
func (s *Server) Incarnation() string { return s.hello.Incarnation }
