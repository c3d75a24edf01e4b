package replica

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/wire"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

const (
	// silence is how long the peer's kernel may fail to respond before the connection is closed.
	// Package core detects a stalled peer process by its missing beacons.
	silence = 1500 * time.Millisecond
	// handshake is the timeout for the TLS handshake and the hello exchange. It allows for a busy
	// node.
	handshake = 5 * time.Second
	redial    = 200 * time.Millisecond
)

// MeshOptions configures NewMesh.
type MeshOptions struct {
	Cluster     string // uuid; streams of another cluster are refused
	Node        string
	Incarnation string       // of this worker process
	Listen      net.Listener // plain TCP; the mesh closes it
	// Server and Client are the two sides of mutual TLS, and both must verify the peer. Client
	// receives the name of the expected node (see pki.Files.StrictServerTLS and ClientTLS).
	Server *tls.Config
	Client func(node string) *tls.Config
	// Peer returns the name of the node whose certificate was verified.
	Peer func(tls.ConnectionState) (node string, err error)
	// Addr returns the address on which a node's mesh listens, or false if it is currently unknown.
	Addr func(node string) (addr string, ok bool)
	// Network opens the connections to other nodes. If it is nil, they use plain TCP.
	Network *multihome.Network
	// Answer handles another node's request about a volume (see Mesh.Ask). If it is nil, requests
	// are refused.
	Answer func(ctx context.Context, node, volume string, ask []byte) ([]byte, error)
	// Protocols holds the handlers of other protocols on the mesh's port, by their ALPN names, which
	// Server must offer. The mesh closes a connection when its handler returns.
	Protocols map[string]func(c net.Conn)
	Log       *zap.Logger // nil = none
	// Lease is Options.Lease of the volumes. A connection survives a silence of three quarters of it.
	Lease time.Duration
}

// Mesh carries the replication streams between this process's volumes and other storage workers,
// with one connection for each volume and peer. Of two nodes, the one whose name sorts first dials.
type Mesh struct {
	o    MeshOptions
	run  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup

	events *connlimit.Log
	gate   *connlimit.Gate

	readLoad atomic.Pointer[core.ReadLoad]

	mu struct {
		sync.Mutex
		volumes map[string]*Volume
		routes  map[string]*route
		closed  bool
	}
}

// route tracks whether a node is reachable. While the node is unreachable, only one volume at a
// time tries to connect, on behalf of all volumes.
type route struct {
	try  chan struct{} // holds one token
	mu   sync.Mutex
	down chan struct{} // closed when the node is reachable again; nil while it is
}

// recordAttempt records whether the node was reachable.
func (r *route) recordAttempt(open bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case open && r.down != nil:
		close(r.down)
		r.down = nil
	case !open && r.down == nil:
		r.down = make(chan struct{})
	}
}

// NewMesh returns a mesh that accepts connections on o.Listen.
func NewMesh(o MeshOptions) *Mesh {
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	m := &Mesh{o: o, events: connlimit.NewLog(o.Log)}
	m.gate = connlimit.NewGate(connlimit.Handshakes, m.events)
	m.run, m.stop = context.WithCancel(context.Background())
	m.mu.volumes, m.mu.routes = map[string]*Volume{}, map[string]*route{}
	m.o.Server = wholeRecords(o.Server)
	m.wg.Go(m.accept)
	return m
}

// SetReadLoad reports the reads of the disk that holds the replicas of this process. Each replica applies
// the value when it next receives a message. SetReadLoad does not block.
func (m *Mesh) SetReadLoad(l core.ReadLoad) { m.readLoad.Store(&l) }

// wholeRecords returns a copy of c that sends a write of up to 16 KiB as one TLS record from the
// start of a connection. The library's short initial records are an optimization for browsers.
func wholeRecords(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.DynamicRecordSizingDisabled = true
	return c
}

func (m *Mesh) add(v *Volume) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return net.ErrClosed
	}
	if m.mu.volumes[v.o.Config.UUID] != nil {
		return errors.New("the volume is already open")
	}
	m.mu.volumes[v.o.Config.UUID] = v
	return nil
}

func (m *Mesh) remove(v *Volume) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.volumes[v.o.Config.UUID] == v {
		delete(m.mu.volumes, v.o.Config.UUID)
	}
}

func (m *Mesh) accept() {
	for {
		c, err := m.o.Listen.Accept()
		if errors.Is(err, net.ErrClosed) || m.run.Err() != nil {
			if err == nil {
				_ = c.Close()
			}
			return
		}
		if err != nil { // out of descriptors, most likely
			m.o.Log.Warn("cannot accept a replication connection", zap.Error(err))
			if (env.Real{}).Sleep(m.run, redial) != nil {
				return
			}
			continue
		}
		m.gate.Add(c)
		m.wg.Go(func() { m.serveConn(c) })
	}
}

// serveConn serves one incoming connection until it ends.
func (m *Mesh) serveConn(raw net.Conn) {
	defer raw.Close()
	quit := context.AfterFunc(m.run, func() { _ = raw.Close() })
	defer quit()
	v, h, c, err := m.acceptHello(raw)
	if err != nil {
		m.gate.Remove(raw)
		m.o.Log.Debug("incoming replication connection rejected", zap.Stringer("from", raw.RemoteAddr()), zap.Error(err))
		return
	}
	if h == nil {
		m.o.Protocols[c.ConnectionState().NegotiatedProtocol](c)
		return
	}
	if h.Ask != nil {
		if err := m.answer(c, h); err != nil {
			m.o.Log.Debug("cannot handle a request from another storage worker", zap.String("node", h.Node), zap.Error(err))
		}
		return
	}
	answer := v.streamHello()
	answer.Admits = answer.Admits && h.Admits
	h.Admits = answer.Admits
	v.join(h, c, answer)
}

// acceptHello authenticates a connection. It returns no hello if the connection uses one of the
// other protocols.
func (m *Mesh) acceptHello(tcp net.Conn) (*Volume, *wire.Hello, *tls.Conn, error) {
	raw, err := tuneTCP(tcp, max(silence, m.o.Lease*3/4))
	if err != nil {
		return nil, nil, nil, err
	}
	_ = raw.SetDeadline(time.Now().Add(handshake))
	c := tls.Server(raw, m.o.Server)
	if err := c.HandshakeContext(m.run); err != nil {
		if m.run.Err() == nil {
			m.gate.Failed(tcp, err)
		}
		return nil, nil, nil, err
	}
	node, err := m.o.Peer(c.ConnectionState())
	if err != nil {
		return nil, nil, nil, err
	}
	m.gate.Authenticated(tcp)
	if m.o.Protocols[c.ConnectionState().NegotiatedProtocol] != nil {
		return nil, nil, c, raw.SetDeadline(time.Time{})
	}
	h, err := wire.ReadHello(c)
	if err != nil {
		return nil, nil, nil, err
	}
	m.mu.Lock()
	v := m.mu.volumes[h.Volume]
	m.mu.Unlock()
	why := ""
	switch {
	case h.Version != wire.Version:
		why = fmt.Sprintf("replication protocol mismatch: the connecting node uses version %d, "+
			"the accepting node version %d", h.Version, wire.Version)
	case h.Cluster != m.o.Cluster:
		why = "the connecting node belongs to a different cluster"
	case h.Node != node:
		why = fmt.Sprintf("the connecting node's name does not match its certificate, which was issued to %s", node)
	case v == nil:
		why = "the volume is not open on " + m.o.Node
	case !v.isMember(node) && !(v.o.Shown && h.Ask != nil):
		why = fmt.Sprintf("node %s does not have a replica of the volume", node)
	case h.Ask == nil && v.excludes(node):
		why = fmt.Sprintf("node %s is excluded from the volume's replication", node)
	case h.Ask != nil && m.o.Answer == nil:
		why = "the storage worker does not accept requests from other nodes"
	default:
		return v, h, c, raw.SetDeadline(time.Time{})
	}
	a := m.hello(h.Volume)
	a.Refused = why
	return nil, nil, nil, errors.Join(errors.New(why), wire.WriteHello(c, a))
}

// askLimit is the timeout for a request and its response.
const askLimit = 30 * time.Second

func (m *Mesh) answer(c *tls.Conn, h *wire.Hello) error {
	ctx, cancel := context.WithTimeout(m.run, askLimit)
	defer cancel()
	a := m.hello(h.Volume)
	b, err := m.o.Answer(ctx, h.Node, h.Volume, h.Ask)
	if err != nil {
		a.Refused = err.Error()
	}
	a.Answer = b
	_ = c.SetDeadline(time.Now().Add(handshake))
	return wire.WriteHello(c, a)
}

// ErrNotAsked is returned by Ask if the request did not reach the other node.
var ErrNotAsked = errors.New("cannot reach the other node")

// Ask sends a JSON request about a volume to the storage worker of another node, on a separate
// connection, and returns the response. After any error other than ErrNotAsked, the outcome of the
// request is unknown.
func (m *Mesh) Ask(ctx context.Context, node, volume string, ask []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	h := m.hello(volume)
	h.Ask = ask
	c, err := m.connect(ctx, node)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrNotAsked, node, err)
	}
	defer c.NetConn().Close()
	_ = c.SetDeadline(time.Now().Add(askLimit))
	quit := context.AfterFunc(ctx, func() { _ = c.NetConn().Close() })
	defer quit()
	if err := wire.WriteHello(c, h); err != nil {
		return nil, fmt.Errorf("send request to node %s: %w", node, err)
	}
	a, err := wire.ReadHello(c)
	switch {
	case err != nil:
		return nil, fmt.Errorf("send request to node %s: %w", node, err)
	case a.Refused != "":
		return nil, fmt.Errorf("send request to node %s: %s", node, a.Refused)
	}
	return a.Answer, nil
}

func (m *Mesh) hello(volume string) *wire.Hello {
	return &wire.Hello{Version: wire.Version, Cluster: m.o.Cluster, Volume: volume, Node: m.o.Node,
		Incarnation: m.o.Incarnation}
}

// tuneTCP configures TCP for a stream, so that the connection fails when the peer's kernel stops
// responding. Streams also need TCP_NODELAY, which is Go's default.
func tuneTCP(c net.Conn, silence time.Duration) (*batchConn, error) {
	if multihome.Socket(c) == nil {
		return nil, fmt.Errorf("%T is not a TCP connection", c)
	}
	return &batchConn{Conn: multihome.Prepare(c, multihome.KeepAlive(2, silence))}, nil
}

func (m *Mesh) route(node string) *route {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.mu.routes[node]
	if r == nil {
		r = &route{try: make(chan struct{}, 1)}
		m.mu.routes[node] = r
	}
	return r
}

// connect opens a connection to the mesh of a node. The returned connection still has the handshake
// deadline.
func (m *Mesh) connect(ctx context.Context, node string) (*tls.Conn, error) {
	addr, ok := m.o.Addr(node)
	if !ok {
		return nil, errors.New("the node's address is unknown")
	}
	ctx, cancel := context.WithTimeout(ctx, handshake)
	defer cancel()
	dctx, stop := context.WithTimeout(ctx, silence)
	defer stop()
	tcp, err := m.o.Network.Dial(dctx, node, addr)
	if err != nil {
		return nil, err
	}
	raw, err := tuneTCP(tcp, max(silence, m.o.Lease*3/4))
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	_ = raw.SetDeadline(time.Now().Add(handshake))
	return multihome.Handshake(ctx, raw, wholeRecords(m.o.Client(node)))
}

// dial opens a volume's stream to a node with the hello h, and returns the connection and the peer's hello.
func (m *Mesh) dial(ctx context.Context, node string, h *wire.Hello) (*tls.Conn, *wire.Hello, error) {
	c, err := m.connect(ctx, node)
	if err != nil {
		return nil, nil, err
	}
	raw, volume := c.NetConn(), h.Volume
	if err = wire.WriteHello(c, h); err == nil {
		h, err = wire.ReadHello(c)
	}
	switch {
	case err != nil:
	case h.Refused != "":
		err = errors.New(h.Refused)
	case h.Node != node || h.Volume != volume || h.Cluster != m.o.Cluster || h.Version != wire.Version:
		err = fmt.Errorf("unexpected handshake response from node %s for volume %s", h.Node, h.Volume)
	default:
		err = raw.SetDeadline(time.Time{})
	}
	if err != nil {
		return nil, nil, errors.Join(err, raw.Close())
	}
	return c, h, nil
}

// Close closes every stream. The volumes must be closed first.
func (m *Mesh) Close() error {
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.stop()
	err := m.o.Listen.Close()
	m.wg.Wait()
	m.events.Close()
	return err
}

// isMember reports whether a node has, or is due to get, a replica of the volume.
func (v *Volume) isMember(node string) bool {
	v.inbox.Lock()
	defer v.inbox.Unlock()
	return slices.Contains(v.inbox.cfg.Members(), node)
}

// Exclude closes the stream to a node and refuses new streams to it, until it is called with another
// node or with "". To both replicas, this looks like a network partition. Exclude reports whether
// it has closed a stream.
func (v *Volume) Exclude(node string) bool {
	v.mu.Lock()
	changed, s := v.mu.excluded != node, v.mu.streams[node]
	v.mu.excluded = node
	v.mu.Unlock()
	if !changed || s == nil {
		return false
	}
	s.kill()
	return true
}

func (v *Volume) excludes(node string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.excluded == node
}

// dial maintains a stream to every other replica whose node name sorts after this node's.
func (v *Volume) dial(cfg *Config) {
	if v.o.Mesh == nil {
		return
	}
	v.inbox.Lock()
	defer v.inbox.Unlock()
	all := cfg.Members()
	for node, stop := range v.inbox.dialers {
		if !slices.Contains(all, node) {
			stop()
			delete(v.inbox.dialers, node)
		}
	}
	if !slices.Contains(all, v.o.Node) {
		return
	}
	for _, node := range all {
		if v.o.Node < node && v.inbox.dialers[node] == nil {
			ctx, stop := context.WithCancel(v.run)
			v.inbox.dialers[node] = stop
			v.wg.Go(func() { v.maintainStream(ctx, node) })
		}
	}
}

// maintainStream maintains the stream to a node, and reconnects until ctx ends.
func (v *Volume) maintainStream(ctx context.Context, node string) {
	m := v.o.Mesh
	r := m.route(node)
	said := ""
	for ctx.Err() == nil {
		if v.excludes(node) {
			_ = v.o.Clock.Sleep(ctx, redial)
			continue
		}
		r.mu.Lock()
		down := r.down
		r.mu.Unlock()
		first := false
		if down != nil {
			select {
			case r.try <- struct{}{}:
				first = true
			case <-down:
			case <-ctx.Done():
				return
			}
		}
		c, h, err := m.dial(ctx, node, v.streamHello())
		var op *net.OpError
		r.recordAttempt(!errors.As(err, &op))
		if err != nil {
			if said != err.Error() && ctx.Err() == nil {
				said = err.Error()
				v.log.Info("cannot connect to replica", zap.String("node", node), zap.Error(err))
			}
			_ = v.o.Clock.Sleep(ctx, redial)
		}
		if first {
			<-r.try
		}
		if err == nil {
			said = ""
			quit := context.AfterFunc(ctx, func() { _ = c.NetConn().Close() })
			v.join(h, c, nil)
			quit()
		}
	}
}

// streamHello returns the hello with which this replica opens or accepts a stream.
func (v *Volume) streamHello() *wire.Hello {
	h := v.o.Mesh.hello(v.o.Config.UUID)
	h.Admits = v.o.ClusterFormat() >= clusterformat.ResyncAdmission
	return h
}

// join makes a connection the stream to the node of peer and serves it until it closes. It first closes any
// older stream to the node and waits until everything read from that stream has been handled. If
// answer is not nil, it is sent before any other message.
func (v *Volume) join(peer *wire.Hello, c *tls.Conn, answer *wire.Hello) {
	s := newStream(v, peer.Node, c, bufio.NewReaderSize(c, outBuf))
	s.admits = peer.Admits
	if !v.install(s, peer.Incarnation, answer) {
		s.kill()
		return
	}
	s.serve()
}

func (v *Volume) install(s *stream, incarnation string, answer *wire.Hello) bool {
	v.joining.Lock()
	defer v.joining.Unlock()
	v.mu.Lock()
	var old []*stream
	if o := v.mu.streams[s.peer]; o != nil {
		old = append(old, o)
	}
	for o := range v.mu.leaving {
		if o.peer == s.peer {
			old = append(old, o)
		}
	}
	v.mu.Unlock()
	for _, o := range old {
		o.kill()
		<-o.done
	}
	if answer != nil && wire.WriteHello(s.conn, answer) != nil {
		return false
	}
	now := v.o.Clock.Now()
	v.mu.Lock()
	defer v.release()
	if v.mu.closing || v.mu.excluded == s.peer {
		return false
	}
	v.mu.streams[s.peer] = s
	v.mu.m.Connected(s.peer, incarnation, now)
	v.pump(nil)
	v.updateState()
	v.log.Info("replica connection established", zap.String("node", s.peer), zap.String("incarnation", incarnation))
	return true
}
