package ipc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Control is the control process's end of the connection to one worker.
type Control struct {
	conn  *Conn
	sent  State     // the last state that was sent
	heard *Lists    // lists received in reports
	early []Request // the requests that have overtaken the hello
	Hello WorkerHello
}

// helloTimeout limits the hello exchange. A worker responds from memory.
const helloTimeout = 3 * time.Second

// ErrRefused means that the worker follows another control process, or has already seen a newer
// state.
var ErrRefused = errors.New("refused by the worker")

// ErrTooOld means that the worker has a protocol version below OldestProtocol.
var ErrTooOld = errors.New("the worker is older than release 0.4.0")

// Connect dials a worker and performs the hello exchange.
func Connect(ctx context.Context, path string, h ControlHello) (*Control, error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("connect to worker: %w", err)
	}
	conn := NewConn(c)
	ctl := &Control{conn: conn, heard: NewLists()}
	h.Protocol = Protocol
	if err := ctl.hello(h); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("connect to worker %s: %w", path, err)
	}
	return ctl, nil
}

func (c *Control) hello(h ControlHello) error {
	if err := c.conn.Send(THello, h); err != nil {
		return err
	}
	if err := c.conn.SetReadDeadline(time.Now().Add(helloTimeout)); err != nil {
		return err
	}
	for {
		t, body, err := c.conn.Recv()
		if err != nil {
			return err
		}
		switch t {
		case THello:
			if err := body(&c.Hello); err != nil {
				return err
			}
			if c.Hello.Protocol < OldestProtocol {
				return ErrTooOld
			}
			return c.conn.SetReadDeadline(time.Time{})
		case TRefused:
			var r Refused
			if err := body(&r); err != nil {
				return err
			}
			return fmt.Errorf("%w: %s", ErrRefused, r.Reason)
		case TReport: // may overtake the hello; the next report is a delta against it
			var r Report
			if err := c.report(body, &r); err != nil {
				return err
			}
		case TRequest:
			var r Request
			if err := body(&r); err != nil {
				return err
			}
			c.early = append(c.early, r)
		default:
			return fmt.Errorf("the worker responded to hello with the unexpected frame %q", t)
		}
	}
}

// report decodes a report, and fills in the parts that have not changed since the previous one.
func (c *Control) report(body func(any) error, r *Report) error {
	err := body(r)
	if err == nil && r.VolumeChanges != nil && r.SessionChanges != nil {
		LeasesLeft(r.VolumeChanges.Other, env.Real{}.Now())
		r.Volumes, r.Sessions, err = c.heard.Decode(r.VolumeChanges, r.SessionChanges)
	}
	return err
}

// State sends a snapshot of the FSM. Calls must not overlap.
func (c *Control) State(s State) error {
	s.Number = c.sent.Number + 1
	if err := c.conn.Send(TState, s.without(&c.sent)); err != nil {
		return err
	}
	c.sent = s
	return nil
}

// Lease sends a node lease.
func (c *Control) Lease(l Lease) error { return c.conn.Send(TLease, l) }

// Reply sends the reply to a request.
func (c *Control) Reply(r Reply) error { return c.conn.Send(TReply, r) }

// Shutdown requests that the worker drain and exit.
func (c *Control) Shutdown() error { return c.conn.Send(TShutdown, struct{}{}) }

// Kill requests that the storage worker close a session.
func (c *Control) Kill(k Kill) error { return c.conn.Send(TKill, k) }

// Scrub requests that the storage worker verify a volume.
func (c *Control) Scrub(s Scrub) error { return c.conn.Send(TScrub, s) }

// Close closes the connection. The worker keeps running.
func (c *Control) Close() error { return c.conn.Close() }

// Run reads the worker's frames until the connection is closed. It calls report and request from
// the calling goroutine.
func (c *Control) Run(report func(Report), request func(Request)) error {
	for _, r := range c.early {
		request(r)
	}
	c.early = nil
	for {
		t, body, err := c.conn.Recv()
		if err != nil {
			return err
		}
		switch t {
		case TReport:
			var r Report
			if err := c.report(body, &r); err != nil {
				return err
			}
			report(r)
		case TRequest:
			var r Request
			if err := body(&r); err != nil {
				return err
			}
			request(r)
		case TRefused:
			var r Refused
			if err := body(&r); err != nil {
				return err
			}
			return fmt.Errorf("%w: %s", ErrRefused, r.Reason)
		default:
			return fmt.Errorf("unknown frame %q from the worker", t)
		}
	}
}

// Status fetches one report from a worker without becoming its control process. The workers of
// every release support this query.
func Status(ctx context.Context, path string) (Report, error) {
	var r Report
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return r, fmt.Errorf("query worker: %w", err)
	}
	conn := NewConn(c)
	defer conn.Close()
	if d, ok := ctx.Deadline(); ok {
		if err := conn.SetReadDeadline(d); err != nil {
			return r, err
		}
	}
	if err := conn.Send(TStatus, struct{}{}); err != nil {
		return r, err
	}
	t, body, err := conn.Recv()
	if err != nil {
		return r, fmt.Errorf("query worker %s: %w", path, err)
	}
	if t != TReport {
		return r, fmt.Errorf("query worker %s: unexpected response %q", path, t)
	}
	return r, body(&r)
}

// Query queries a worker for statistics or events (TStats, TEvents) over a separate connection,
// without becoming its control process. A worker that does not support the query closes the
// connection.
func Query(ctx context.Context, path string, t Type, in, out any) error {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return fmt.Errorf("query worker: %w", err)
	}
	conn := NewConn(c)
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	if err := conn.Send(t, in); err != nil {
		return fmt.Errorf("query worker %s: %w", path, err)
	}
	got, body, err := conn.Recv()
	if err == nil && got != t {
		err = fmt.Errorf("unexpected response %q", got)
	}
	if err == nil {
		err = body(out)
	}
	if err != nil {
		return fmt.Errorf("query worker %s for %s: %w", path, t, errors.Join(ctx.Err(), err))
	}
	return nil
}
