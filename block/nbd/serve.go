package nbd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// ServerOptions configures NewServer.
type ServerOptions struct {
	Device *bytewise.Device
	// Name is the export name. The empty name also selects the export.
	Name     string
	ReadOnly bool        // rejects writes even if the device is writable
	Logger   *zap.Logger // nil = none
	// Dirty is offered to clients in addition to base:allocation, unless it is nil.
	Dirty *DirtyBitmap
}

// Server exports one device. It supports the fixed newstyle handshake, structured replies,
// base:allocation, a dirty bitmap, and multiple connections, where a flush on one covers all. TLS is
// not supported, so access control is up to the listener.
//
// The export always has the device's current size. The protocol reports the size only during the
// handshake. After the device has grown, connected clients may use the added space, but learn of it
// only when they reconnect.
type Server struct {
	o    ServerOptions
	log  *zap.Logger
	ctx  context.Context // passed to every device call
	stop context.CancelFunc
	wg   sync.WaitGroup // connections

	mu struct {
		sync.Mutex
		shut      bool
		listeners map[net.Listener]bool
		peers     map[*peer]bool
	}
}

const (
	maxPeers = 128
	// optionTime is how long the server waits for a client's next option. It is long because nbdsh
	// users type options interactively.
	optionTime = 5 * time.Minute
	// peerMemory limits the bytes of one client's requests that are in memory at a time.
	peerMemory = 2 * maxPayload
	// leastMemory is the amount charged for a request without data.
	leastMemory = 16 << 10
)

// errClient means that the client violated the protocol, so the connection is out of sync.
var errClient = errors.New("NBD protocol violation by the client")

func clientError(format string, a ...any) error {
	return fmt.Errorf("%w: %s", errClient, fmt.Sprintf(format, a...))
}

// NewServer returns a server that is ready for Serve.
func NewServer(o ServerOptions) *Server {
	s := &Server{o: o, log: o.Logger}
	if s.log == nil {
		s.log = zap.NewNop()
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.mu.listeners, s.mu.peers = map[net.Listener]bool{}, map[*peer]bool{}
	return s
}

// Serve accepts connections from l until Shutdown closes l, and then returns nil.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	shut := s.mu.shut
	s.mu.listeners[l] = true
	s.mu.Unlock()
	if shut {
		return l.Close()
	}
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
			backoff.Reset()
			s.startConn(c)
		case s.isClosed():
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("nbd: accept: %w", err)
		default: // for instance too many open files
			s.log.Warn("cannot accept an NBD connection", zap.Error(err))
			time.Sleep(backoff.Next())
		}
	}
}

func (s *Server) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.shut
}

// startConn serves a connection in new goroutines.
func (s *Server) startConn(c net.Conn) {
	p := &peer{s: s, c: c, r: bufio.NewReaderSize(c, 64<<10), memory: semaphore.NewWeighted(peerMemory)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.shut || len(s.mu.peers) >= maxPeers {
		if !s.mu.shut {
			s.log.Warn("NBD connection rejected: too many clients", zap.Int("connections", maxPeers))
		}
		_ = c.Close()
		return
	}
	s.mu.peers[p] = true
	s.wg.Go(func() {
		err := p.run()
		switch {
		case err == nil, s.isClosed():
		case errors.Is(err, errClient):
			s.log.Warn("closing NBD connection after a client error", zap.Error(err))
		default:
			s.log.Debug("NBD client disconnected", zap.Error(err))
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.peers, p)
	})
}

// Shutdown stops accepting requests, responds to those in progress, and closes the connections.
// Requests that are still unanswered when ctx is done are abandoned, and their clients must not
// assume that they completed. Shutdown does not flush the device.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.mu.shut = true
	for l := range s.mu.listeners {
		_ = l.Close()
	}
	for p := range s.mu.peers {
		_ = p.c.SetReadDeadline(time.Unix(1, 0))
	}
	s.mu.Unlock()

	done := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(done)
	}()
	var err error
	select {
	case <-done:
	case <-ctx.Done():
		err = fmt.Errorf("nbd: shut down with requests still in flight: %w", context.Cause(ctx))
		s.stop()
		s.mu.Lock()
		for p := range s.mu.peers {
			_ = p.c.Close()
		}
		s.mu.Unlock()
		<-done
	}
	s.stop()
	return err
}

// peer is a client connection.
type peer struct {
	s *Server
	c net.Conn
	r *bufio.Reader

	// Negotiated in the handshake.
	noZeroes   bool
	structured bool
	context    string // export name for which the contexts were selected
	selected   []metaContext
	active     []metaContext // the selection, if it applies to the export in use

	memory *semaphore.Weighted
	work   sync.WaitGroup // requests
	write  sync.Mutex     // one reply at a time
}

func (p *peer) run() error {
	defer p.c.Close()
	ok, err := p.negotiate()
	if err != nil || !ok || !p.setReadTimeout(0) {
		return err
	}
	err = p.transmission()
	p.work.Wait()
	return err
}

// setReadTimeout sets the read timeout to d, with 0 meaning none. It returns false if the server is
// shutting down.
func (p *peer) setReadTimeout(d time.Duration) bool {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	var t time.Time
	if d > 0 {
		t = time.Now().Add(d)
	}
	return !p.s.mu.shut && p.c.SetReadDeadline(t) == nil
}

func (p *peer) full(b []byte) error {
	_, err := io.ReadFull(p.r, b)
	return err
}
