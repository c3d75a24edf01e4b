// Package nbd implements a backing store on an NBD export. It uses the newstyle handshake,
// structured replies and base:allocation if the server supports them, and keeps many requests in
// flight on one connection. Through qemu-storage-daemon, nbdkit and similar servers, it lets RBD,
// qcow2 and SPDK back a volume.
//
// The client reconnects only if that cannot hide data loss, which means that no write was in flight
// and all acknowledged writes had been flushed. Otherwise a write may have been lost with the
// server, or may still be queued there and overwrite a newer one. The store then fails permanently,
// even for reads (SAFETY: a failed flush is never retried). An export has no epochs, so Caps.Fences
// is false.
//
// Server implements the other end. It exports any block.Device to QEMU, nbd-client and other NBD
// clients.
//
//	client.go  zero.go                   the backing store
//	handshake.go                         the client's option negotiation
//	serve.go                             the server and its connections
//	serve_options.go  serve_requests.go  the server's negotiation and transmission phases
//	wire.go                              protocol constants and reply decoding
//
// The protocol is specified in the NBD project's doc/proto.md. TLS is not supported.
package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// Options configures Open.
type Options struct {
	Network   string // "tcp" or "unix"
	Addr      string // HOST:PORT, or the path of the socket
	Export    string
	BlockSize int // logical block, 512 or 4096; 0 = 512
	ReadOnly  bool
	// Reconnect is how long a call waits for a new connection. If it is 0, a lost connection fails
	// the store.
	Reconnect time.Duration
	// Least is the size of the volume in bytes. The export may be larger, and a partial block at
	// its end is then ignored. If Least is 0, the export's size must be a multiple of the block
	// size.
	Least  int64
	Logger *zap.Logger // nil = none
}

// handshakeTime is the timeout for dialing and the handshake together.
const handshakeTime = 10 * time.Second

// silence is how long the server may leave TCP segments unacknowledged.
const silence = 30 * time.Second

// Client is an open export. It implements block.Device.
type Client struct {
	o    Options
	log  *zap.Logger
	info block.Info
	size atomic.Int64           // current size, which may exceed info.Size
	x    atomic.Pointer[export] // from the most recent handshake
	most atomic.Int64           // maximum length in bytes of a command without data

	life    sync.RWMutex // read-locked by every call, locked by Close
	closed  bool         // guarded by life
	closing chan struct{}
	once    sync.Once // closes closing
	wg      sync.WaitGroup

	mu struct {
		sync.Mutex
		conn   *conn         // nil while disconnected
		change chan struct{} // closed when conn or dead changes
		dead   error         // sticky
		shut   bool          // Close has taken the last connection
		// acked counts the acknowledged commands that wrote without FUA, and flushed counts how
		// many of them a flush has made durable.
		acked, flushed uint64
	}
}

// conn is one connection.
type conn struct {
	c     net.Conn
	x     export
	write sync.Mutex // one request at a time
	ids   atomic.Uint64

	mu   sync.Mutex
	pend map[uint64]*call // nil once the connection is lost
}

var errLost = errors.New("connection lost")

// Open connects to an export. Its size must be a multiple of the block size.
func Open(ctx context.Context, o Options) (*Client, error) {
	c := &Client{o: o, log: o.Logger, closing: make(chan struct{})}
	c.most.Store(64 << 20)
	c.mu.change = make(chan struct{})
	if c.log == nil {
		c.log = zap.NewNop()
	}
	c.log = c.log.With(zap.String("nbd", o.Addr), zap.String("export", o.Export))
	if c.o.BlockSize == 0 {
		c.o.BlockSize = 512
	}
	if bs := c.o.BlockSize; bs != 512 && bs != 4096 {
		return nil, c.opening(fmt.Errorf("invalid block size %d: must be 512 or 4096", bs))
	}
	nc, x, err := c.dial(ctx)
	if err != nil {
		return nil, c.opening(err)
	}
	if err := c.validateExport(&x); err != nil {
		_ = nc.Close()
		return nil, c.opening(err)
	}
	c.info = c.infoOf(&x)
	c.size.Store(c.info.Size)
	c.install(nc, x)
	return c, nil
}

func (c *Client) opening(err error) error {
	return fmt.Errorf("open nbd export %q at %s: %w", c.o.Export, c.o.Addr, err)
}

// validateExport returns an error if the export is not usable as a backing store.
func (c *Client) validateExport(x *export) error {
	bs := uint32(c.o.BlockSize)
	if c.o.Least > 0 {
		x.size -= x.size % int64(bs)
	}
	switch {
	case x.size == 0 || x.size%int64(bs) != 0:
		return fmt.Errorf("size %d is not a positive multiple of the block size %d", x.size, bs)
	case x.minBlock > bs:
		return fmt.Errorf("the export's minimum block size of %d bytes is larger than the volume's block size of %d; "+
			"create the volume with --block-size 4096", x.minBlock, bs)
	case x.maxPayload < bs:
		return fmt.Errorf("the export's maximum request size of %d bytes is smaller than the block size of %d",
			x.maxPayload, bs)
	case x.flags&xReadOnly != 0 && !c.o.ReadOnly:
		return fmt.Errorf("cannot write to the export: %w", block.ErrReadOnly)
	case x.flags&xFlush == 0 && !c.o.ReadOnly:
		return errors.New("the server does not support FLUSH, so writes cannot be made durable; " +
			"start it with flush support")
	}
	return nil
}

// infoOf returns the store's properties for an export. Without TRIM the store is not thin, because
// WRITE_ZEROES may write every block. The contents of a trimmed range are undefined unless the
// server reports holes.
func (c *Client) infoOf(x *export) block.Info {
	phys := uint32(c.o.BlockSize)
	if p := x.prefBlock; p&(p-1) == 0 && p > phys {
		phys = min(p, 1<<20)
	}
	thin := x.has(xTrim)
	return block.Info{Size: x.size, BlockSize: c.o.BlockSize, PhysBlock: int(phys), Caps: block.Caps{
		Thin: thin, UnmapZeroes: thin && x.has(xWriteZeroes) && x.meta, WriteCache: true, ReadOnly: c.o.ReadOnly}}
}

func (c *Client) dial(ctx context.Context) (net.Conn, export, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTime)
	defer cancel()
	d := net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: silence / 3, Interval: silence / 6, Count: 4},
		Control: func(network, _ string, rc syscall.RawConn) error {
			if network == "unix" {
				return nil
			}
			var err error
			if e := rc.Control(func(fd uintptr) {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silence/time.Millisecond))
			}); e != nil {
				return e
			}
			return err
		}}
	nc, err := d.DialContext(ctx, c.o.Network, c.o.Addr)
	if err != nil {
		return nil, export{}, fmt.Errorf("%w: %w", block.ErrUnreachable, err)
	}
	stop := context.AfterFunc(ctx, func() { _ = nc.SetDeadline(time.Unix(1, 0)) })
	x, err := handshake(nc, c.o.Export)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = nc.Close()
		return nil, x, fmt.Errorf("handshake: %w", err)
	}
	return nc, x, nil
}

// install makes nc the current connection.
func (c *Client) install(nc net.Conn, x export) {
	k := &conn{c: nc, x: x, pend: map[uint64]*call{}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.shut {
		_ = nc.Close()
		return
	}
	c.mu.conn = k
	c.x.Store(&k.x)
	c.changed()
	c.wg.Go(func() { c.reader(k) })
}

// changed wakes the goroutines that wait for a change of conn or dead. The caller holds mu.
func (c *Client) changed() {
	close(c.mu.change)
	c.mu.change = make(chan struct{})
}

// reader dispatches replies until the connection closes.
func (c *Client) reader(k *conn) {
	d := &decoder{r: bufio.NewReaderSize(k.c, 64<<10), structured: k.x.structured, context: k.x.context,
		find: func(id uint64) *call {
			k.mu.Lock()
			defer k.mu.Unlock()
			return k.pend[id]
		}}
	for {
		id, ended, err := d.next()
		if err != nil {
			c.handleLostConn(k, err)
			return
		}
		if ended == nil {
			continue
		}
		// Count the write before removing it from the pending calls, so that an acknowledged write
		// is always tracked by one or the other.
		if ended.err == nil {
			c.mu.Lock()
			switch {
			case ended.changes() && ended.fl&cmdFlagFUA == 0:
				c.mu.acked++
			case ended.cmd == cmdFlush:
				c.mu.flushed = max(c.mu.flushed, ended.mark)
			}
			c.mu.Unlock()
		} else if ended.cmd == cmdFlush || ended.fl&cmdFlagFUA != 0 && ended.changes() &&
			errors.Is(ended.err, block.ErrMedium) {
			// A failed FUA write counts as a failed flush, because the server may have accepted it
			// and then failed to sync.
			ended.err = c.fail(fmt.Errorf("flush: %w", ended.err))
		}
		k.mu.Lock()
		delete(k.pend, id)
		k.mu.Unlock()
		ended.done <- ended.err
	}
}

// fail marks the store as permanently failed.
func (c *Client) fail(why error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failLocked(why)
}

func (c *Client) failLocked(why error) error {
	if c.mu.dead == nil {
		c.mu.dead = fmt.Errorf("nbd export %q at %s: %w: %w", c.o.Export, c.o.Addr, block.ErrFlushFailed, why)
		c.log.Error("NBD backing store failed and accepts no more I/O", zap.Error(why))
		c.changed()
	}
	return c.mu.dead
}

// Failed returns the error if the store has failed permanently (block.Failer).
func (c *Client) Failed() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.dead
}

// handleLostConn closes a broken connection, and either reconnects or fails the store.
func (c *Client) handleLostConn(k *conn, why error) {
	_ = k.c.Close()
	k.mu.Lock()
	pend := k.pend
	k.pend = nil
	k.mu.Unlock()
	writes := 0
	for _, x := range pend {
		if x.changes() {
			writes++
		}
	}
	select {
	case <-c.closing:
	default:
		c.log.Warn("connection to the NBD server lost", zap.Error(why), zap.Int("in_flight", len(pend)),
			zap.Int("writes_in_flight", writes))
	}
	c.mu.Lock()
	c.mu.conn = nil
	unflushed := c.mu.acked - c.mu.flushed
	again := false
	switch {
	case c.mu.dead != nil:
	case writes > 0 || unflushed > 0:
		_ = c.failLocked(fmt.Errorf("%w with %d writes in flight and %d acknowledged but unflushed writes: %w",
			errLost, writes, unflushed, why))
	case errors.Is(why, errProtocol):
		_ = c.failLocked(why)
	case c.o.Reconnect == 0:
		_ = c.failLocked(fmt.Errorf("%w: %w", errLost, why))
	default:
		again = true
	}
	c.changed()
	c.mu.Unlock()
	for _, x := range pend {
		x.done <- fmt.Errorf("%w: %w", errLost, why)
	}
	if again {
		c.reconnect()
	}
}

// reconnect dials until it has a connection. It runs in the reader goroutine of the lost one.
func (c *Client) reconnect() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c.wg.Go(func() {
		select {
		case <-c.closing:
			cancel()
		case <-ctx.Done():
		}
	})
	backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}
	for {
		nc, x, err := c.dial(ctx)
		switch {
		case err != nil:
		case x.size < c.size.Load():
			_ = nc.Close()
			_ = c.fail(fmt.Errorf("the export has %d bytes after reconnecting, but had %d before", x.size, c.size.Load()))
			return
		default:
			if err := c.validateExport(&x); err != nil {
				_ = nc.Close()
				c.log.Warn("reconnected to the NBD server, but its export is not usable; retrying", zap.Error(err))
				break
			}
			c.log.Info("reconnected to the NBD server")
			c.install(nc, x)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(backoff.Next()):
		}
	}
}

// Resize grows the store after the export has been enlarged externally. A server reports the size
// only during the handshake, so Resize may have to flush and reconnect.
func (c *Client) Resize(size int64) error {
	c.life.Lock()
	defer c.life.Unlock()
	ctx := context.Background()
	failed := func(err error) error {
		return fmt.Errorf("resize nbd export %q at %s to %d bytes: %w", c.o.Export, c.o.Addr, size, err)
	}
	switch {
	case c.closed:
		return failed(block.ErrClosed)
	case size < c.size.Load() || size%int64(c.info.BlockSize) != 0:
		return failed(block.ErrMisaligned)
	}
	k, err := c.current(ctx)
	if err != nil {
		return failed(err)
	}

	if k.x.size < size {
		if c.o.Reconnect == 0 {
			return failed(errors.New("the store URL sets reconnect=0s, so the export's new size is read only at " +
				"the next start"))
		}
		if !c.info.Caps.ReadOnly {
			if err := c.do(ctx, &call{cmd: cmdFlush}); err != nil {
				return failed(err)
			}
		}
		_ = k.c.Close() // no requests are in flight
		if err := c.waitReplaced(ctx, k); err != nil {
			return failed(err)
		}
		if k, err = c.current(ctx); err != nil {
			return failed(err)
		}
	}
	if k.x.size < size {
		return failed(fmt.Errorf("the export has only %d bytes", k.x.size))
	}
	c.size.Store(size)
	return nil
}

// current waits for a connection.
func (c *Client) current(ctx context.Context) (*conn, error) {
	var timeout <-chan time.Time
	for {
		c.mu.Lock()
		k, dead, change := c.mu.conn, c.mu.dead, c.mu.change
		c.mu.Unlock()
		switch {
		case dead != nil:
			return nil, dead
		case k != nil:
			return k, nil
		}
		if timeout == nil {
			t := time.NewTimer(c.o.Reconnect)
			defer t.Stop()
			timeout = t.C
		}
		select {
		case <-change:
		case <-timeout:
			return nil, fmt.Errorf("nbd export %q at %s: %w for %v",
				c.o.Export, c.o.Addr, block.ErrUnreachable, c.o.Reconnect)
		case <-c.closing:
			return nil, block.ErrClosed
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// do sends a call and waits for its result. A call that does not write is resent on the next
// connection. If the connection keeps breaking during the same request, do gives up after
// Options.Reconnect, because the request may be the cause.
func (c *Client) do(ctx context.Context, x *call) error {
	var first time.Time // time of the first lost connection
	fua := x.fl & cmdFlagFUA
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		if !first.IsZero() && time.Since(first) > c.o.Reconnect && c.Failed() == nil {
			return fmt.Errorf("nbd export %q at %s: %w: the connection broke on every attempt to send this request",
				c.o.Export, c.o.Addr, block.ErrUnreachable)
		}
		k, err := c.current(ctx)
		if err != nil {
			return err
		}
		x.err, x.covered, x.filled, x.runs, x.done = nil, nil, 0, nil, make(chan error, 1)
		if x.cmd == cmdFlush {
			c.mu.Lock()
			x.mark = c.mu.acked
			c.mu.Unlock()
		}
		// The server may have reconnected without FUA support since the request was built.
		late := fua != 0 && !k.x.has(xFUA)
		x.fl |= fua
		if late {
			x.fl &^= fua
		}
		if !k.send(x) {
			// The connection was lost before the request was sent. Wait until handleLostConn has
			// decided whether to reconnect.
			if err := c.waitReplaced(ctx, k); err != nil {
				return err
			}
			continue
		}
		err = <-x.done
		if err == nil && late {
			return c.do(ctx, &call{cmd: cmdFlush})
		}
		if !errors.Is(err, errLost) {
			return err
		}
		if first.IsZero() {
			first = time.Now()
		}
		if x.changes() {
			if dead := c.Failed(); dead != nil {
				return dead
			}
			return err
		}
	}
}

// waitReplaced waits until k is no longer the current connection.
func (c *Client) waitReplaced(ctx context.Context, k *conn) error {
	for {
		c.mu.Lock()
		now, change := c.mu.conn, c.mu.change
		c.mu.Unlock()
		if now != k {
			return nil
		}
		select {
		case <-change:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// send registers x and writes it to the connection. It returns false if the connection was already
// lost, in which case no byte of x was sent. If the write fails, the reader cleans up the
// connection and fails x.
func (k *conn) send(x *call) bool {
	id := k.ids.Add(1)
	k.mu.Lock()
	if k.pend == nil {
		k.mu.Unlock()
		return false
	}
	k.pend[id] = x
	k.mu.Unlock()
	var h [requestLen]byte
	binary.BigEndian.PutUint32(h[:], magicRequest)
	binary.BigEndian.PutUint16(h[4:], x.fl)
	binary.BigEndian.PutUint16(h[6:], x.cmd)
	binary.BigEndian.PutUint64(h[8:], id)
	binary.BigEndian.PutUint64(h[16:], x.off)
	binary.BigEndian.PutUint32(h[24:], x.n)
	bufs := net.Buffers{h[:]}
	if x.cmd == cmdWrite {
		bufs = append(bufs, x.p)
	}
	k.write.Lock()
	_, err := bufs.WriteTo(k.c)
	k.write.Unlock()
	if err != nil {
		_ = k.c.Close()
	}
	return true
}

// Info describes the store.
func (c *Client) Info() block.Info {
	i := c.info
	i.Size = c.size.Load()
	return i
}

// enter starts a call. If it returns nil, the caller must call c.life.RUnlock.
func (c *Client) enter(ctx context.Context, off, n int64, write bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	c.life.RLock()
	err := c.Info().Check(off, n)
	switch {
	case c.closed:
		err = fmt.Errorf("nbd export %q at %s: %w", c.o.Export, c.o.Addr, block.ErrClosed)
	case write && c.info.Caps.ReadOnly:
		err = fmt.Errorf("nbd export %q at %s: %w", c.o.Export, c.o.Addr, block.ErrReadOnly)
	}
	if err != nil {
		c.life.RUnlock()
	}
	return err
}

func (c *Client) failed(op string, off, n int64, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s nbd export %q at %s [%d,+%d): %w", op, c.o.Export, c.o.Addr, off, n, err)
}

// payload returns the maximum length of one read or write, rounded down to whole blocks.
func (c *Client) payload() int64 {
	return min(int64(c.x.Load().maxPayload), maxPayload) / int64(c.info.BlockSize) * int64(c.info.BlockSize)
}

// ReadAt fills p with the data at off.
func (c *Client) ReadAt(ctx context.Context, p []byte, off int64) error {
	n := int64(len(p))
	if err := c.enter(ctx, off, n, false); err != nil {
		return err
	}
	defer c.life.RUnlock()
	for at := off; len(p) > 0; {
		k := min(int64(len(p)), c.payload())
		if err := c.do(ctx, &call{cmd: cmdRead, off: uint64(at), n: uint32(k), p: p[:k]}); err != nil {
			return c.failed("read", off, n, err)
		}
		p, at = p[k:], at+k
	}
	return nil
}

// WriteAt writes p at off.
func (c *Client) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	n := int64(len(p))
	if err := c.enter(ctx, off, n, true); err != nil {
		return err
	}
	defer c.life.RUnlock()
	cf, flush := c.fua(fl)
	for at := off; len(p) > 0; {
		k := min(int64(len(p)), c.payload())
		if err := c.do(ctx, &call{cmd: cmdWrite, fl: cf, off: uint64(at), n: uint32(k), p: p[:k]}); err != nil {
			return c.failed("write", off, n, err)
		}
		p, at = p[k:], at+k
	}
	if flush && n > 0 {
		return c.failed("write", off, n, c.do(ctx, &call{cmd: cmdFlush}))
	}
	return nil
}

// fua returns the command flag for a FUA write, or reports that a flush must follow instead.
func (c *Client) fua(fl block.Flags) (flag uint16, flush bool) {
	switch {
	case fl&block.FUA == 0:
		return 0, false
	case c.x.Load().has(xFUA):
		return cmdFlagFUA, false
	}
	return 0, true
}

// Flush makes all writes that returned before the call durable.
func (c *Client) Flush(ctx context.Context) error {
	if err := c.enter(ctx, 0, 0, false); err != nil {
		return err
	}
	defer c.life.RUnlock()
	if c.info.Caps.ReadOnly {
		return nil
	}
	return c.failed("flush", 0, c.size.Load(), c.do(ctx, &call{cmd: cmdFlush}))
}

// Close waits for all calls in flight, flushes, and disconnects.
func (c *Client) Close() error {
	c.once.Do(func() { close(c.closing) })
	c.life.Lock()
	defer c.life.Unlock()
	if c.closed {
		return fmt.Errorf("close nbd export %q at %s: %w", c.o.Export, c.o.Addr, block.ErrClosed)
	}
	c.closed = true
	c.mu.Lock()
	dirty := c.mu.acked > c.mu.flushed
	c.mu.Unlock()
	err := c.Failed()
	if err == nil && dirty {
		err = c.do(context.Background(), &call{cmd: cmdFlush})
	}
	c.mu.Lock()
	k := c.mu.conn
	c.mu.shut = true
	c.mu.Unlock()
	if k != nil {
		k.write.Lock()
		var h [requestLen]byte
		binary.BigEndian.PutUint32(h[:], magicRequest)
		binary.BigEndian.PutUint16(h[6:], cmdDisc)
		_, _ = k.c.Write(h[:]) // best effort; the flush above ensures durability
		k.write.Unlock()
		_ = k.c.Close()
	}
	c.wg.Wait()
	return c.failed("close", 0, c.size.Load(), err)
}
