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
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// Client is a program's connection with the lock manager of its node. It is safe for
// concurrent use. Close ends its locks, but for persistent ones.
type Client struct {
	conn  net.Conn
	clock env.Clock
	lost  chan struct{} // closed when no lock is held any more
	wg    sync.WaitGroup
	end   atomic.Int64 // of the node lease, an env.Boot

	jobFile string // jobFile is set once, by open.

	writing sync.Mutex    // guards out, and is never held for long
	out     []byte        // frames that nobody writes yet
	sending sync.Mutex    // held by who writes: see write
	spare   []byte        // of who writes
	more    chan struct{} // has the writer see to what others left

	mu struct {
		sync.Mutex
		err     error // why lost is closed
		last    uint64
		pending map[uint64]chan local.Frame // by number of the request
		locks   map[uint64]*Lock
	}
}

// Open connects with the lock manager of this node, and waits until the node is a member of
// the cluster.
func Open(ctx context.Context, socket string) (*Client, error) { return open(ctx, socket, 0) }

// TryOpen is Open for who does not want to wait: where the node is no member it says ErrNoLease within a second or two.
func TryOpen(ctx context.Context, socket string) (*Client, error) {
	c, err := open(ctx, socket, local.Impatient)
	if errors.Is(err, ErrLost) { // the lease ended at this moment, and with it every connection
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
		return nil, fmt.Errorf("open %s: %w: no lock manager runs here\nnext: systemctl status clusterd", socket, err)
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("open %s: %w: cluster locks are for root", socket, err)
	case err != nil:
		return nil, fmt.Errorf("open the lock manager: %w", err)
	}

	c := &Client{conn: local.Quick(conn), clock: env.Real{}, lost: make(chan struct{}), more: make(chan struct{}, 1)}
	c.mu.pending, c.mu.locks = map[uint64]chan local.Frame{}, map[uint64]*Lock{}
	c.wg.Go(c.read)
	c.wg.Go(c.writer)
	hello := local.Frame{Type: local.Hello, Number: local.Version, Flags: flags, Note: filepath.Base(os.Args[0])}
	welcome, err := c.ask(ctx, hello)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", socket, err), c.Close())
	}
	c.jobFile = welcome.Text
	c.wg.Go(c.watch)
	return c, nil
}

// Close ends the connection, and with it the locks. It waits for calls of OnBlocking, and is not
// for use in them.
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

// Lost is closed when every lock of this client is lost, or given up by Close.
func (c *Client) Lost() <-chan struct{} { return c.lost }

// fail ends the connection.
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

// look is how often the end of the lease is compared with the clock: a timer alone stands still
// while the machine sleeps.
const look = 50 * time.Millisecond

// watch ends the client with the node lease, also if the lock manager is dead or stands still.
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

// leased ends the client if the node lease is over.
func (c *Client) leased() bool {
	if c.clock.Now() < env.Boot(c.end.Load()) || fault.Off(fault.LockObeysLease) {
		return true
	}
	c.fail(fmt.Errorf("%w: this node is no member of the cluster now", ErrLost))
	return false
}

func (c *Client) read() {
	r, names := bufio.NewReaderSize(c.conn, 32<<10), new(local.Names)
	for {
		f, err := local.Read(r, names)
		if err != nil {
			c.fail(fmt.Errorf("%w: the lock manager of this node has ended the connection: %w", ErrLost, err))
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

func (c *Client) number() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.last++
	return c.mu.last
}

// write sends a frame: at once, or with those of others if somebody writes already. many: others are
// likely to have something to say in this moment, too, and one write will do for all.
func (c *Client) write(f *local.Frame, many bool) {
	c.writing.Lock()
	c.out = local.Append(c.out, f)
	c.writing.Unlock()
	// Who has sending looks again after it: it may have missed this frame.
	for turn := 0; c.sending.TryLock(); turn++ {
		if many {
			runtime.Gosched()
		}
		c.flush()
		c.sending.Unlock()
		if !c.left() {
			return
		}
		if turn == 1 { // it has something else to do
			select {
			case c.more <- struct{}{}:
			default:
			}
			return
		}
	}
}

// left tells whether there are frames that nobody writes.
func (c *Client) left() bool {
	c.writing.Lock()
	defer c.writing.Unlock()
	return len(c.out) > 0
}

// writer writes what nobody else does.
func (c *Client) writer() {
	for {
		select {
		case <-c.more:
		case <-c.lost:
			return
		}
		for left := true; left; left = c.left() {
			c.sending.Lock()
			c.flush()
			c.sending.Unlock()
		}
	}
}

// flush writes what there is. The caller has sending.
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
		c.fail(fmt.Errorf("%w: the lock manager of this node is gone: %w", ErrLost, err))
	}
}

// replies are channels for answers. One whose answer may still come is not used again.
var replies = sync.Pool{New: func() any { return make(chan local.Frame, 1) }}

// ask sends a request and waits for its one answer. When ctx ends, what waits for a lock is
// cancelled, and its outcome is the answer; of the rest nobody waits for it then.
func (c *Client) ask(ctx context.Context, f local.Frame) (local.Frame, error) {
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
			if f.Type != local.Hello && !c.leased() { // it came late
				return f, c.failed()
			}
			return r, outcome(ctx, &r)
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

// outcome is the error of an answer.
func outcome(ctx context.Context, r *local.Frame) error {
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

// Space joins a lockspace, and makes it if there is none. It ends when nobody uses it.
func (c *Client) Space(ctx context.Context, name string) (*Space, error) {
	s := &Space{c: c, id: c.number(), name: name}
	if _, err := c.ask(ctx, local.Frame{Type: local.Open, Space: s.id, Name: name}); err != nil {
		return nil, fmt.Errorf("open lockspace %s: %w", name, err)
	}
	return s, nil
}

// Name is the lockspace's.
func (s *Space) Name() string { return s.name }

// Holders are the locks on a resource, of all nodes: those that are held, and then those that wait, in
// their order.
func (s *Space) Holders(ctx context.Context, resource string) ([]Holder, error) {
	return s.c.Holders(ctx, s.name, resource)
}

// Locks are all locks of the lockspace, by resource, each as Holders has them.
func (s *Space) Locks(ctx context.Context) ([]Holder, error) { return s.c.Holders(ctx, s.name, "") }

// Holders are the locks on a resource of a lockspace, or on all if it is "", as Space.Holders has them. To ask changes
// nothing: the node need not share the lockspace, and one that nobody has is not made.
func (c *Client) Holders(ctx context.Context, space, resource string) (out []Holder, err error) {
	r, err := c.ask(ctx, local.Frame{Type: local.List, Note: space, Name: resource})
	if err == nil {
		err = json.Unmarshal(r.Value, &out)
	}
	if err != nil {
		return nil, fmt.Errorf("list the locks of %s: %w", space, err)
	}
	return out, nil
}

// Tidy has the node give back the lockspaces that none of its programs uses, which it keeps for a minute else.
func (c *Client) Tidy(ctx context.Context) error {
	_, err := c.ask(ctx, local.Frame{Type: local.Tidy})
	return err
}
