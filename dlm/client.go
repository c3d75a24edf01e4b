package dlm

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Client is a connection to the local node's lock manager. It is safe for concurrent use. Close
// releases all of its locks except the persistent ones.
type Client struct {
	conn  net.Conn
	clock env.Clock
	lost  chan struct{} // closed when all locks are lost or given up
	wg    sync.WaitGroup
	end   atomic.Int64 // expiry of the node lease, as an env.Boot

	jobFile string // jobFile is set once, by open.

	writing sync.Mutex    // guards out; held only briefly
	out     []byte        // frames queued for sending
	sending sync.Mutex    // held while writing to conn; see write
	spare   []byte        // second buffer; guarded by sending
	more    chan struct{} // wakes the writer goroutine to send leftover frames

	mu struct {
		sync.Mutex
		err     error // the reason why lost was closed
		last    uint64
		pending map[uint64]chan local.Frame // by request number
		locks   map[uint64]*Lock
	}
}

// Open connects to the local lock manager, and waits until the node is a cluster member.
func Open(ctx context.Context, socket string) (*Client, error) { return open(ctx, socket, 0) }

// TryOpen is like Open but does not wait for membership. If the node is not a member, it returns
// ErrNoLease within a second or two.
func TryOpen(ctx context.Context, socket string) (*Client, error) {
	c, err := open(ctx, socket, local.Impatient)
	if errors.Is(err, ErrLost) { // the lease just expired, which closed every connection
		c, err = open(ctx, socket, local.Impatient)
	}
	if errors.Is(err, ErrWouldWait) {
		return nil, ErrNoLease
	}
	return c, err
}

func open(ctx context.Context, socket string, flags uint64) (*Client, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return nil, fmt.Errorf("open %s: %w: no lock manager is running on this node\nnext: systemctl status clusterd",
			socket, err)
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("open %s: %w: cluster locks require root privileges", socket, err)
	case err != nil:
		return nil, fmt.Errorf("connect to the lock manager: %w", err)
	}

	c := &Client{conn: local.Quick(conn), clock: env.Real{}, lost: make(chan struct{}), more: make(chan struct{}, 1)}
	c.mu.pending, c.mu.locks = map[uint64]chan local.Frame{}, map[uint64]*Lock{}
	c.wg.Go(c.read)
	c.wg.Go(c.writer)
	hello := local.Frame{Type: local.Hello, Number: local.Version, Flags: flags, Note: filepath.Base(os.Args[0])}
	welcome, err := c.call(ctx, hello)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", socket, err), c.Close())
	}
	c.jobFile = welcome.Text
	c.wg.Go(c.watch)
	return c, nil
}

// Close closes the connection, which releases the locks. It waits for running OnBlocking callbacks,
// so it must not be called from one.
func (c *Client) Close() error {
	if c.failed() == nil {
		c.write(&local.Frame{Type: local.Bye}, false)
		c.sending.Lock()
		c.flush()
		c.sending.Unlock()
	}
	c.fail(fmt.Errorf("%w: the client was closed", ErrLost))
	c.wg.Wait()
	return nil
}

// Lost returns a channel that is closed when all locks of this client are lost, or are given up by
// Close.
func (c *Client) Lost() <-chan struct{} { return c.lost }

// fail closes the connection and records the reason.
func (c *Client) fail(why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.err != nil {
		return
	}
	c.mu.err = why
	close(c.lost)
	_ = c.conn.Close()
}

func (c *Client) failed() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// look is the interval at which the lease expiry is compared with the clock. A timer alone is not
// enough, because timers stop while the machine is suspended.
const look = 50 * time.Millisecond

// watch fails the client when the node lease expires, even if the lock manager has died or stalled.
func (c *Client) watch() {
	t := time.NewTicker(look)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-c.lost:
			return
		}
		c.leased()
	}
}

// leased reports whether the node lease is still valid, and fails the client if it is not.
func (c *Client) leased() bool {
	if c.clock.Now() < env.Boot(c.end.Load()) || mutation.Off(mutation.LockObeysLease) {
		return true
	}
	c.fail(fmt.Errorf("%w: this node is no longer a cluster member", ErrLost))
	return false
}

func (c *Client) read() {
	r, names := bufio.NewReaderSize(c.conn, 32<<10), new(local.Names)
	for {
		f, err := local.Read(r, names)
		if err != nil {
			c.fail(fmt.Errorf("%w: the local lock manager closed the connection: %w", ErrLost, err))
			return
		}
		c.mu.Lock()
		switch f.Type {
		case local.Lease:
			c.end.Store(int64(f.Number))
		case local.Reply:
			if got := c.mu.pending[f.Seq]; got != nil {
				delete(c.mu.pending, f.Seq)
				got <- f
			}
		case local.Blocking:
			if l := c.mu.locks[f.Lock]; l != nil {
				l.blocked(core.Mode(f.Mode) - 1)
			}
		}
		c.mu.Unlock()
	}
}

func (c *Client) nextID() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.last++
	return c.mu.last
}

// write sends a frame immediately, or batches it with other frames if another goroutine is already
// writing. If many is true, other goroutines are probably about to send too, so write yields first
// in order to send all frames with one system call.
func (c *Client) write(f *local.Frame, many bool) {
	c.writing.Lock()
	c.out = local.Append(c.out, f)
	c.writing.Unlock()
	// The holder of sending checks out again after unlocking, because it may have missed this
	// frame.
	for turn := 0; c.sending.TryLock(); turn++ {
		if many {
			runtime.Gosched()
		}
		c.flush()
		c.sending.Unlock()
		if !c.hasQueued() {
			return
		}
		if turn == 1 { // the caller has its own work, so hand over to the writer goroutine
			select {
			case c.more <- struct{}{}:
			default:
			}
			return
		}
	}
}

// hasQueued reports whether any frames are still queued for sending.
func (c *Client) hasQueued() bool {
	c.writing.Lock()
	defer c.writing.Unlock()
	return len(c.out) > 0
}

// writer sends the frames that callers of write have left behind.
func (c *Client) writer() {
	for {
		select {
		case <-c.more:
		case <-c.lost:
			return
		}
		for left := true; left; left = c.hasQueued() {
			c.sending.Lock()
			c.flush()
			c.sending.Unlock()
		}
	}
}

// flush sends the queued frames. The caller must hold sending.
func (c *Client) flush() {
	c.writing.Lock()
	b := c.out
	c.out = c.spare[:0]
	c.writing.Unlock()
	c.spare = b
	if len(b) == 0 {
		return
	}
	if _, err := c.conn.Write(b); err != nil {
		c.fail(fmt.Errorf("%w: the local lock manager is unreachable: %w", ErrLost, err))
	}
}

// replies is a pool of reply channels. A channel whose reply may still arrive is not reused.
var replies = sync.Pool{New: func() any { return make(chan local.Frame, 1) }}

// call sends a request and waits for its single reply. If ctx is done during a Lock or Convert
// request, ask cancels the request and keeps waiting for its result. For other requests, it returns
// without waiting for the reply.
func (c *Client) call(ctx context.Context, f local.Frame) (local.Frame, error) {
	got := replies.Get().(chan local.Frame)
	c.mu.Lock()
	if err := c.mu.err; err != nil {
		c.mu.Unlock()
		return f, err
	}
	c.mu.last++
	f.Seq = c.mu.last
	c.mu.pending[f.Seq] = got
	many := len(c.mu.pending) > 1
	c.mu.Unlock()
	c.write(&f, many)

	ended := ctx.Done()
	for {
		select {
		case r := <-got:
			replies.Put(got)
			if f.Type != local.Hello && !c.leased() { // the reply arrived after the lease expired
				return f, c.failed()
			}
			return r, replyError(ctx, &r)
		case <-c.lost:
			return f, c.failed()
		case <-ended:
			if f.Type != local.Lock && f.Type != local.Convert {
				return f, ctx.Err()
			}
			c.write(&local.Frame{Type: local.Cancel, Space: f.Space, Lock: f.Lock, Number: f.Seq}, false)
			ended = nil
		}
	}
}

// replyError converts the status of a reply to an error.
func replyError(ctx context.Context, r *local.Frame) error {
	switch core.Status(r.Status) {
	case core.Granted, core.Unlocked:
		return nil
	case core.Again:
		return ErrWouldWait
	case core.Deadlock:
		return ErrDeadlock
	case core.Cancelled:
		if err := ctx.Err(); err != nil {
			return err
		}
		return context.Canceled
	}
	return errors.New(r.Text)
}

// Space is a lockspace: a set of locks that several nodes share.
type Space struct {
	c    *Client
	id   uint64
	name string
}

// Space joins a lockspace, and creates it if necessary. The lockspace is removed when it is no
// longer in use.
func (c *Client) Space(ctx context.Context, name string) (*Space, error) {
	s := &Space{c: c, id: c.nextID(), name: name}
	if _, err := c.call(ctx, local.Frame{Type: local.Open, Space: s.id, Name: name}); err != nil {
		return nil, fmt.Errorf("open lockspace %s: %w", name, err)
	}
	return s, nil
}

// Name returns the name of the lockspace.
func (s *Space) Name() string { return s.name }

// Holders returns the locks of all nodes on a resource: first the granted locks, then the waiting
// requests in queue order.
func (s *Space) Holders(ctx context.Context, resource string) ([]Holder, error) {
	return s.c.Holders(ctx, s.name, resource)
}

// Locks returns all locks in the lockspace, grouped by resource and ordered as in Holders.
func (s *Space) Locks(ctx context.Context) ([]Holder, error) { return s.c.Holders(ctx, s.name, "") }

// Holders returns the locks on a resource in the named lockspace, or on all its resources if
// resource is "". The order is that of Space.Holders. The query has no side effects: the node does
// not need to be a member of the lockspace, and a lockspace that does not exist is not created.
func (c *Client) Holders(ctx context.Context, space, resource string) (out []Holder, err error) {
	r, err := c.call(ctx, local.Frame{Type: local.List, Note: space, Name: resource})
	if err == nil {
		err = json.Unmarshal(r.Value, &out)
	}
	if err != nil {
		return nil, fmt.Errorf("list the locks of %s: %w", space, err)
	}
	return out, nil
}

// Tidy makes the node leave the lockspaces that none of its clients uses. Without Tidy, the node
// keeps an unused lockspace for a minute.
func (c *Client) Tidy(ctx context.Context) error {
	_, err := c.call(ctx, local.Frame{Type: local.Tidy})
	return err
}
