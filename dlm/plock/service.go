package plock

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/plockrelay"
)

// Options configures NewService.
type Options struct {
	Me int32 // DLM nodeid
	// Device is a connection to the DLM keeper's relay, or /dev/misc/dlm_plock itself. Each call transfers InfoLen
	// bytes, and Close interrupts Read. Without the relay, a killed process can lose a request or an answer.
	Device io.ReadWriteCloser
	// Journal is the file from which a later process restores the locks. Neither the file nor the
	// locks survive a reboot, so the file is never synced.
	Journal string
	Listen  net.Listener
	Server  *tls.Config // for connections from Listen that do not use TLS yet
	Client  func(node string) *tls.Config
	Peer    func(tls.ConnectionState) (node string, err error) // identifies the connecting node
	Node    func(id int32) (name, addr string, ok bool)        // returns another node's listen address
	ID      func(node string) (id int32, ok bool)
	// Network opens the connections to other nodes. If it is nil, they use plain TCP.
	Network *multihome.Network
	Log     *zap.Logger
}

// Service connects a Core to the kernel and to the other nodes. In each pair of nodes, the node
// with the lower ID dials. Close stops the service.
type Service struct {
	o      Options
	relay  *plockrelay.Conn // o.Device, or nil if that is the device itself
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu      sync.Mutex
	core    *Core
	journal journal
	closing bool // requests are only recorded, and the next process answers them
	streams map[int32]*stream
	dials   map[int32]context.CancelFunc
	spaces  map[uint32][]int32 // member IDs, by lockspace ID
}

// NewService restores the state from the journal and starts the service.
func NewService(o Options) (*Service, error) {
	s := &Service{o: o, core: NewCore(o.Me), streams: map[int32]*stream{}, dials: map[int32]context.CancelFunc{},
		spaces: map[uint32][]int32{}, journal: journal{path: o.Journal, log: o.Log}}
	s.relay, _ = o.Device.(*plockrelay.Conn)
	if err := s.resume(); err != nil {
		return nil, err
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.wg.Go(s.accept)
	s.wg.Go(s.readKernel)
	return s, nil
}

// resume continues where the previous process has stopped.
func (s *Service) resume() error {
	lastAnswer, err := s.journal.restore(s.core)
	if err != nil {
		return err
	}
	if s.relay == nil {
		s.journal.at = plockrelay.Position{}
	} else if s.journal.at, err = s.relay.Resume(s.journal.at, lastAnswer); err != nil {
		return err
	}
	if err := s.journal.compact(s.core); err != nil || s.relay == nil {
		return err
	}
	return s.relay.Acknowledge(s.journal.at.Requests)
}

// Close stops the service. The kernel keeps the locks that it was granted, and the journal keeps
// the record of them.
func (s *Service) Close() error {
	s.do(func(*Core) { s.closing = true })
	s.cancel()
	err := errors.Join(s.o.Listen.Close(), s.o.Device.Close())
	s.mu.Lock()
	for _, st := range s.streams {
		_ = st.c.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
	return errors.Join(err, s.journal.file.Close())
}

// Start resumes a lockspace in a new epoch.
func (s *Service) Start(e Epoch) {
	s.do(func(c *Core) {
		s.spaces[e.Space] = e.Nodes
		s.connectPeers()
		c.Start(e)
	})
}

// Halt stops a lockspace. After Halt returns, this node grants no more locks in it.
func (s *Service) Halt(id uint32) { s.do(func(c *Core) { c.Halt(id) }) }

// Forget discards a lockspace that this node has left.
func (s *Service) Forget(id uint32) {
	s.do(func(c *Core) {
		c.Forget(id)
		delete(s.spaces, id)
		s.connectPeers()
	})
}

// List returns the result of Core.List.
func (s *Service) List(id uint32) (locks, waits []Info) {
	s.do(func(c *Core) { locks, waits = c.List(id) })
	return locks, waits
}

// do calls f on the core and delivers the resulting output.
func (s *Service) do(f func(*Core)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.core)
	if s.closing {
		return
	}
	defer s.journal.compactIfDue(s.core)
	for out := s.core.Take(); len(out) > 0; out = s.core.Take() {
		for _, o := range out {
			switch {
			case o.To == 0:
				s.answer(o.Message.Info)
			case o.To == s.o.Me:
				s.core.Receive(s.o.Me, o.Message)
			case s.streams[o.To] != nil:
				s.streams[o.To].send(o.Message)
			} // without a stream, Reconnected resends the state later
		}
	}
}

// answer writes an answer to the kernel. It journals the answer first, so that the next process never repeats an
// answer that the kernel would match to another request.
func (s *Service) answer(i Info) {
	s.journal.append(Record{Answered, i})
	if _, err := s.o.Device.Write(i.Append(nil)); err != nil {
		s.o.Log.Warn("cannot send a POSIX lock result to the kernel", zap.Uint64("inode", i.Inode),
			zap.Uint32("pid", i.PID), zap.Error(err))
	}
}

// acknowledgeEvery is the number of requests after which the relay may forget them.
const acknowledgeEvery = 256

// readKernel reads requests from the kernel until the device is closed.
func (s *Service) readKernel() {
	b := make([]byte, InfoLen)
	for {
		n, err := s.o.Device.Read(b)
		if err != nil && (s.ctx.Err() != nil || s.relay != nil) { // Conn.Ended reports the end of a relay
			return
		}
		var i Info
		if err == nil {
			i, err = ParseInfo(b[:n])
		}
		if err != nil {
			s.o.Log.Error("cannot read a POSIX lock request from the kernel", zap.Error(err))
			if n == 0 && !s.pause(s.ctx) {
				return
			}
			continue
		}
		s.do(func(c *Core) {
			c.Ask(i)
			s.journal.append(Record{Asked, i})
			if asked := s.journal.at.Requests; s.relay != nil && asked%acknowledgeEvery == 0 {
				_ = s.relay.Acknowledge(asked) // the next process acknowledges them otherwise
			}
		})
	}
}

func (s *Service) pause(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(50 * time.Millisecond):
		return true
	}
}

// frameLen is the size of a message on the wire:
//
//	 0      1          8      16      80
//	+------+----------+------+-------+
//	| kind | 0        | seq  | Info  |    seq: big-endian
//	+------+----------+------+-------+
const frameLen = 16 + InfoLen

// stream is the connection to another node.
type stream struct {
	c    net.Conn
	kick chan struct{}

	mu  sync.Mutex
	buf []byte // queued output
}

func (st *stream) send(m Message) {
	st.mu.Lock()
	st.buf = append(st.buf, byte(m.Kind), 0, 0, 0, 0, 0, 0, 0)
	st.buf = binary.BigEndian.AppendUint64(st.buf, m.Seq)
	st.buf = m.Append(st.buf)
	st.mu.Unlock()
	select {
	case st.kick <- struct{}{}:
	default:
	}
}

// write sends all queued output in one batch each time it is woken, until done is closed.
func (st *stream) write(done <-chan struct{}) {
	var b []byte
	for {
		select {
		case <-st.kick:
		case <-done:
			return
		}
		st.mu.Lock()
		b, st.buf = st.buf, b[:0]
		st.mu.Unlock()
		if _, err := st.c.Write(b); err != nil {
			_ = st.c.Close() // this also stops the reader
			return
		}
	}
}

// serveConn serves a connection until it is closed.
func (s *Service) serveConn(id int32, c net.Conn) {
	st := &stream{c: c, kick: make(chan struct{}, 1)}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { st.write(done) })
	defer wg.Wait()
	defer close(done)
	defer c.Close()
	s.do(func(core *Core) {
		if old := s.streams[id]; old != nil {
			_ = old.c.Close()
		}
		s.streams[id] = st
		core.Reconnected(id)
	})
	if s.ctx.Err() != nil {
		return
	}
	r := bufio.NewReader(c)
	b := make([]byte, frameLen)
	for {
		_, err := io.ReadFull(r, b)
		var i Info
		if err == nil {
			i, err = ParseInfo(b[16:])
		}
		ours := false
		s.do(func(core *Core) {
			if ours = s.streams[id] == st; !ours {
				return // ignore late messages from a replaced stream
			}
			if err != nil {
				delete(s.streams, id)
				return
			}
			core.Receive(id, Message{Kind(b[0]), binary.BigEndian.Uint64(b[8:]), i})
		})
		if err != nil || !ours {
			return
		}
	}
}

func (s *Service) accept() {
	for {
		raw, err := s.o.Listen.Accept()
		if err != nil {
			if s.ctx.Err() != nil {
				return
			}
			s.o.Log.Warn("cannot accept a POSIX lock connection", zap.Error(err))
			if !s.pause(s.ctx) {
				return
			}
			continue
		}
		s.wg.Go(func() {
			c, greeted := raw.(*tls.Conn)
			if !greeted {
				c = tls.Server(raw, s.o.Server)
			}
			id, err := s.handshake(c)
			if err != nil {
				_ = raw.Close()
				s.o.Log.Info("refused a POSIX lock connection", zap.Stringer("remote", raw.RemoteAddr()), zap.Error(err))
				return
			}
			s.serveConn(id, c)
		})
	}
}

func (s *Service) handshake(c *tls.Conn) (int32, error) {
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
	defer cancel()
	if err := c.HandshakeContext(ctx); err != nil {
		return 0, err
	}
	node, err := s.o.Peer(c.ConnectionState())
	if err != nil {
		return 0, err
	}
	id, ok := s.o.ID(node)
	if !ok || id >= s.o.Me {
		return 0, fmt.Errorf("unexpected connection from node %s: "+
			"only members with a lower node ID connect to this node", node)
	}
	return id, nil
}

// connectPeers maintains outgoing connections to exactly those members that have a higher ID. The
// caller must hold s.mu.
func (s *Service) connectPeers() {
	want := map[int32]bool{}
	for _, ns := range s.spaces {
		for _, id := range ns {
			want[id] = id > s.o.Me
		}
	}
	for id, stop := range s.dials {
		if !want[id] {
			stop()
			delete(s.dials, id)
		}
	}
	for id, w := range want {
		if w && s.dials[id] == nil {
			ctx, stop := context.WithCancel(s.ctx)
			s.dials[id] = stop
			s.wg.Go(func() { s.dial(ctx, id) })
		}
	}
}

// connect opens a TLS connection to another node.
func (s *Service) connect(ctx context.Context, name, addr string) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	raw, err := s.o.Network.Dial(ctx, name, addr)
	if err != nil {
		return nil, err
	}
	raw = multihome.Prepare(raw, multihome.KeepAlive(3, 0))
	raw = multihome.Prepare(raw, func(socket net.Conn) net.Conn { return local.Quick(socket) })
	return multihome.Handshake(ctx, raw, s.o.Client(name))
}

func (s *Service) dial(ctx context.Context, id int32) {
	for last := ""; ctx.Err() == nil; {
		name, addr, ok := s.o.Node(id)
		if !ok {
			s.pause(ctx)
			continue
		}
		c, err := s.connect(ctx, name, addr)
		if err != nil {
			if err.Error() != last && ctx.Err() == nil {
				last = err.Error()
				s.o.Log.Info("cannot connect to a peer for POSIX locks", zap.String("peer", name), zap.Error(err))
			}
			s.pause(ctx)
			continue
		}
		stop := context.AfterFunc(ctx, func() { _ = c.Close() })
		s.serveConn(id, c)
		stop()
		last = ""
	}
}
