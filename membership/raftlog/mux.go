package raftlog

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// These are the protocols of the cluster port. node/ registers the handler for ALPNLease.
const (
	ALPNRaft  = "blockhouse-raft/1"
	ALPNLease = "blockhouse-lease/1"
	ALPNProbe = "blockhouse-probe/1" // nothing follows the handshake
)

const (
	// handshakeTimeout limits the TLS handshake and hello of one stream, so that a silent peer
	// cannot tie up a goroutine for long.
	handshakeTimeout = 5 * time.Second
	// silence is how long the peer's kernel may acknowledge nothing before the stream is closed.
	// Without this limit, TCP's exponential backoff could take as long to notice a peer's return as
	// the peer was away.
	silence = 3 * time.Second
)

// MuxConfig configures a Mux.
type MuxConfig struct {
	Files   *pki.Files        // certificate of this node
	Cluster *machines.Cluster // cluster state; may be empty on a node that just joined
	BootID  string            // /proc/sys/kernel/random/boot_id
	// Incarnation returns this node's incarnation. If it is nil, the incarnation in the node's
	// record in Cluster is used.
	Incarnation func() uint64
	// Life is the cluster incarnation that the local Raft log belongs to (see Hello.Life).
	Life uint64
	// RequiredFormat is the cluster format that a Raft peer must support, if that is more than Cluster
	// requires. At startup, Cluster lacks the entries after the last snapshot.
	RequiredFormat uint32
	// Newer is called when node, a member of this cluster, has a log of a later cluster
	// incarnation, which means that the local log is obsolete. It must not block. It may be nil.
	Newer func(node string, life uint64)
	// Now is the clock used to validate certificates. If it is nil, time.Now is used.
	Now func() time.Time
	Log *zap.Logger
	// Network opens and accepts the connections. If it is nil, they use plain TCP.
	Network *multihome.Network
	// Registerer is where the counters are registered. It may be nil.
	Registerer prometheus.Registerer
}

// Peer is the verified identity of the other end of a stream.
type Peer struct {
	Hello
	Addr net.Addr
	ALPN string
}

// Handler serves one stream. It owns conn until it returns, and the mux then closes conn. When the
// mux closes, it cancels ctx and closes conn.
type Handler func(ctx context.Context, peer Peer, conn net.Conn)

// Mux is the cluster port, a single TCP listener with mutual TLS on which ALPN selects the
// protocol. In a handshake, both ends exchange their cluster, node name, incarnation and boot ID.
// When the mux refuses a stream, it sends the reason to the peer, logs the refusal and counts it.
type Mux struct {
	cfg     MuxConfig
	log     *zap.Logger
	events  *connlimit.Log // events summarizes the refusals of clients without a valid certificate.
	gate    *connlimit.Gate
	refused *prometheus.CounterVec
	accepts *prometheus.CounterVec
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu struct {
		sync.Mutex
		handlers map[string]Handler
		end      func() (Position, bool) // position of the last log entry
		ln       net.Listener
		// conns maps each open accepted connection to the certificates that the peer presented.
		conns  map[net.Conn][]*x509.Certificate
		closed bool
	}
}

// NewMux returns a mux that is not listening yet. Dial can be used immediately.
func NewMux(cfg MuxConfig) (*Mux, error) {
	if cfg.Files == nil || cfg.Cluster == nil || cfg.Log == nil || cfg.BootID == "" {
		return nil, errors.New("create stream multiplexer: certificates, cluster, boot ID and logger are required")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Incarnation == nil {
		cfg.Incarnation = func() (inc uint64) {
			cfg.Cluster.Read(func(v machines.View) {
				if r, ok := v.Members.Get(cfg.Files.ID.Name); ok {
					inc = r.Incarnation
				}
			})
			return inc
		}
	}
	m := &Mux{
		cfg: cfg,
		log: cfg.Log,
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "blockhouse_stream_refused_total",
			Help: "Cluster streams refused, by protocol, reason and which end refused.",
		}, []string{"protocol", "reason", "by"}),
		accepts: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "blockhouse_stream_accepted_total", Help: "Cluster streams accepted, by protocol.",
		}, []string{"protocol"}),
	}
	m.events = connlimit.NewLog(cfg.Log)
	m.gate = connlimit.NewGate(connlimit.Handshakes, m.events)
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.mu.handlers = make(map[string]Handler)
	m.mu.conns = make(map[net.Conn][]*x509.Certificate)
	if cfg.Registerer != nil {
		for _, c := range []prometheus.Collector{m.refused, m.accepts} {
			if err := cfg.Registerer.Register(c); err != nil {
				m.cancel()
				return nil, fmt.Errorf("create stream multiplexer: %w", err)
			}
		}
	}
	return m, nil
}

// Handle sets the handler of a protocol. A nil handler unregisters the protocol.
func (m *Mux) Handle(alpn string, h Handler) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h == nil {
		delete(m.mu.handlers, alpn)
		return
	}
	m.mu.handlers[alpn] = h
}

func (m *Mux) handler(alpn string) Handler {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.handlers[alpn]
}

// Life returns the cluster incarnation that the local Raft log belongs to.
func (m *Mux) Life() uint64 { return m.cfg.Life }

// Tell sets the function that supplies the log position for every hello.
func (m *Mux) Tell(end func() (Position, bool)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.end = end
}

// Hello returns this node's current hello.
func (m *Mux) Hello() Hello {
	m.mu.Lock()
	end := m.mu.end
	m.mu.Unlock()
	var p Position
	var known bool
	if end != nil {
		p, known = end()
	}
	return Hello{Log: p, Logged: known,

		Cluster: m.cfg.Files.ID.Cluster, Node: m.cfg.Files.ID.Name, BootID: m.cfg.BootID,
		Incarnation: m.cfg.Incarnation(), Index: m.cfg.Cluster.Index(), Life: m.cfg.Life, format: machines.Format,
	}
}

// Listen opens the port and accepts connections until Close is called. addr is host:port, and port
// 0 selects a free port.
func (m *Mux) Listen(addr string) error {
	ln, err := m.cfg.Network.Listen(addr)
	if err != nil {
		return fmt.Errorf("listen for cluster connections on %s: %w", addr, err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed || m.mu.ln != nil {
		return errors.Join(errors.New("listen for cluster connections: the multiplexer is closed or already listening"),
			ln.Close())
	}
	m.mu.ln = ln
	m.wg.Go(func() { m.accept(ln) })
	return nil
}

// Addr returns the listener's address, or nil before Listen.
func (m *Mux) Addr() net.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.ln == nil {
		return nil
	}
	return m.mu.ln.Addr()
}

func (m *Mux) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			if m.ctx.Err() != nil {
				return
			}
			// After an error such as running out of file descriptors, keep accepting, but do not
			// spin.
			m.log.Warn("failed to accept cluster stream", zap.Error(err))
			select {
			case <-time.After(100 * time.Millisecond):
				continue
			case <-m.ctx.Done():
				return
			}
		}
		c = multihome.Prepare(c, useLinearTimeouts)
		if !m.track(c) {
			_ = c.Close()
			return
		}
		m.gate.Add(c)
		m.wg.Go(func() {
			defer m.untrack(c)
			m.serve(c)
		})
	}
}

// useLinearTimeouts makes TCP retransmit lost segments at constant intervals. By default each
// further loss doubles the interval, so at 25% packet loss a renewal or heartbeat can be delayed
// for longer than a lease lasts. The setting applies only to thin streams, which have few segments
// in flight.
func useLinearTimeouts(c net.Conn) net.Conn {
	tc, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tc.SyscallConn()
	if err != nil {
		return c
	}
	_ = raw.Control(func(fd uintptr) {
		// Errors are ignored, because recovery is only slower without these options. Reno is
		// selected because BBR has no slow start threshold, and the kernel then never treats a
		// stream as thin.
		_ = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno")
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
		// The retransmission interval is at least 200 ms by default, even on a faster network.
		// Linux 6.15 accepts a lower minimum. On older kernels it can be set on the route (ip route
		// … rto_min 50ms).
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MIN_US, 50_000)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silence.Milliseconds()))
	})
	_ = tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: silence, Interval: silence / 3, Count: 3})
	return c
}

func (m *Mux) track(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	m.mu.conns[c] = nil
	return true
}

// Recheck closes the streams whose peer certificate is no longer valid, because the CA that signed
// it was replaced or the node was removed. Current members reconnect.
func (m *Mux) Recheck() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for c, chain := range m.mu.conns {
		if chain == nil {
			continue
		}
		var r *pki.RefusedError
		id, err := m.cfg.Files.Verify(chain, m.cfg.Now(), pki.Want{})
		if errors.As(err, &r) && r.Reason == pki.Untrusted || m.removed(id) {
			_ = c.Close()
		}
	}
}

func (m *Mux) untrack(c net.Conn) {
	m.gate.Remove(c)
	_ = c.Close()
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.conns, c)
}

func (m *Mux) protocols() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := maps.Clone(m.mu.handlers)
	// These two protocols are always offered, so that the peer receives a refusal with a reason
	// even while they have no handler.
	p[ALPNRaft], p[ALPNLease] = nil, nil
	return slices.Sorted(maps.Keys(p))
}

func (m *Mux) serve(raw net.Conn) {
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout))
	c := tls.Server(raw, m.cfg.Files.ServerTLS(m.protocols()...))
	if err := c.HandshakeContext(m.ctx); err != nil {
		if m.ctx.Err() == nil && !connlimit.HungUp(err) {
			m.refused.WithLabelValues("", string(BadFrame), "here").Inc()
			m.events.WarnReason("cluster stream refused", "tls", zap.Stringer("remote", raw.RemoteAddr()),
				connlimit.Text("error", err.Error()))
		}
		return
	}
	cs := c.ConnectionState()
	m.mu.Lock()
	m.mu.conns[raw] = cs.PeerCertificates // before validation, so that Recheck misses no stream
	m.mu.Unlock()
	// Read the hello before validating the certificate. Otherwise closing the connection after a
	// refusal would cause a TCP reset, which could discard the answer.
	hello, rerr := readHello(c)
	peer := Peer{Hello: hello, Addr: raw.RemoteAddr(), ALPN: cs.NegotiatedProtocol}
	id, certErr := m.cfg.Files.Verify(cs.PeerCertificates, m.cfg.Now(), pki.Want{Role: pki.Node})
	if certErr == nil {
		m.gate.Authenticated(raw)
	}
	if err := m.checkPeer(id, certErr, peer, rerr); err != nil {
		m.refused.WithLabelValues(peer.ALPN, string(err.Reason), "here").Inc()
		m.logRefusal(peer, err, certErr == nil)
		_, _ = c.Write(encodeAnswer(err.Reason, err.Text, Hello{Life: m.cfg.Life}))
		_ = c.Close()
		return
	}
	m.accepts.WithLabelValues(peer.ALPN).Inc()
	if _, err := c.Write(encodeAnswer("", "", m.Hello())); err != nil {
		m.log.Info("cluster stream lost during handshake", zap.String("peer", hello.Node), zap.Error(err))
		return
	}
	_ = raw.SetDeadline(time.Time{})
	m.log.Debug("cluster stream accepted", zap.String("protocol", peer.ALPN), zap.String("peer", hello.Node),
		zap.Uint64("incarnation", hello.Incarnation))
	if h := m.handler(peer.ALPN); h != nil {
		h(m.ctx, peer, c)
	}
	_ = c.Close()
}

// logRefusal logs a refused stream. Refusals of unauthenticated clients are summarized.
func (m *Mux) logRefusal(p Peer, r *RefusedError, authenticated bool) {
	fields := []zap.Field{zap.String("why", printable.Line(fmt.Sprintf("%.1000s", r.Text))),
		zap.String("protocol", p.ALPN), zap.Stringer("remote", p.Addr), connlimit.Text("node", p.Node),
		connlimit.Text("cluster", p.Cluster), zap.Uint64("incarnation", p.Incarnation), connlimit.Text("boot_id", p.BootID)}
	if !authenticated {
		m.events.WarnReason("cluster stream refused", string(r.Reason), fields...)
		return
	}
	m.log.Warn("cluster stream refused", slices.Insert(fields, 0, zap.String("reason", string(r.Reason)))...)
}

// checkPeer returns the reason to refuse an accepted stream, or nil. id and certErr are the result
// of verifying the peer's certificate, which takes precedence over the peer's hello.
func (m *Mux) checkPeer(id pki.Identity, certErr error, p Peer, frame *RefusedError) *RefusedError {
	if certErr != nil {
		return certRefused(certErr)
	}
	if frame != nil {
		return frame
	}
	if err := m.matches(p.Hello, id); err != nil {
		return err
	}
	if Former(m.cfg.Cluster, id) {
		return m.replaced(p.Hello)
	}
	if err := m.checkClusterIncarnation(p.Hello); err != nil {
		return err
	}
	if err := Admission(m.cfg.Cluster, m.trustedHello(p.Hello, id)); err != nil {
		return err
	}
	// An old node may still request a lease, because the denial tells it why it is excluded.
	if err := m.checkFormat(p.Hello); err != nil && p.ALPN == ALPNRaft {
		return err
	}
	if m.handler(p.ALPN) == nil {
		return &RefusedError{Reason: NotServed,
			Text: fmt.Sprintf("this node does not serve protocol %q, or is still starting", p.ALPN)}
	}
	return nil
}

// Former reports whether the certificate belongs to a previous machine whose node name has since
// been given to another machine.
func Former(c *machines.Cluster, id pki.Identity) (former bool) {
	c.Read(func(v machines.View) { former = v.Members.Former(id.Name, id.Number, id.Key) })
	return former
}

// removed reports whether the node with this certificate is no longer a member.
func (m *Mux) removed(id pki.Identity) (removed bool) {
	m.cfg.Cluster.Read(func(v machines.View) {
		_, known := v.Members.Get(id.Name)
		removed = !known && v.Members.Knows(id.Number) || v.Members.Former(id.Name, id.Number, id.Key)
	})
	return id.Role == pki.Node && removed
}

// replaced returns the refusal for a machine whose name now belongs to another machine. A machine
// forgets the cluster when it receives RemovedNode, so that reason is used only if both logs belong
// to the same cluster incarnation. If the machine claims a later incarnation, Newer is not called.
func (m *Mux) replaced(h Hello) *RefusedError {
	r := &RefusedError{Reason: RemovedNode, Text: pki.FormerHolder(h.Node).Error()}
	if h.Life != m.cfg.Life {
		r.Reason = OtherLife
	}
	return r
}

// trustedHello returns h with its applied index cleared if the certificate is older than the local
// cluster state. A member with such a certificate would be in the state, so the peer's claim to
// have a newer state must not get it admitted.
func (m *Mux) trustedHello(h Hello, id pki.Identity) Hello {
	m.cfg.Cluster.Read(func(v machines.View) {
		if v.Members.Knows(id.Number) {
			h.Index = 0
		}
	})
	return h
}

// checkClusterIncarnation refuses a peer whose log belongs to another cluster incarnation, because
// the entries of the two logs must never mix (SAFETY §6).
func (m *Mux) checkClusterIncarnation(h Hello) *RefusedError {
	switch {
	case h.Life < m.cfg.Life:
		return &RefusedError{Reason: OtherLife,
			Text: fmt.Sprintf("the Raft log of node %s belongs to cluster incarnation %d, "+
				"but the current incarnation is %d; the node will set its log aside and rejoin", h.Node, h.Life, m.cfg.Life)}
	case h.Life > m.cfg.Life:
		if m.cfg.Newer != nil {
			m.cfg.Newer(h.Node, h.Life)
		}
		return &RefusedError{Reason: OtherLife,
			Text: fmt.Sprintf("the local Raft log belongs to cluster incarnation %d, but node %s is in incarnation %d",
				m.cfg.Life, h.Node, h.Life)}
	}
	return nil
}

// checkFormat refuses a peer that is too old for the cluster (SAFETY §2.19).
func (m *Mux) checkFormat(h Hello) *RefusedError {
	required := m.cfg.RequiredFormat
	m.cfg.Cluster.Read(func(v machines.View) { required = max(required, v.Settings.RequiredFormat()) })
	const withoutField = 4 // the newest format that a node which sends none can support
	if max(h.format, withoutField) >= required {
		return nil
	}
	return &RefusedError{Reason: OldVersion,
		Text: fmt.Sprintf("node %s does not support cluster format %d; install the newer version there", h.Node, required)}
}

func certRefused(err error) *RefusedError {
	var r *pki.RefusedError
	if errors.As(err, &r) {
		return &RefusedError{Reason: Reason(r.Reason), Text: r.Error()}
	}
	return &RefusedError{Reason: Reason(pki.Untrusted), Text: err.Error()}
}

// matches checks a peer's hello against its certificate.
func (m *Mux) matches(h Hello, id pki.Identity) *RefusedError {
	if h.Cluster != m.cfg.Files.ID.Cluster {
		return &RefusedError{
			Reason: Reason(pki.OtherCluster),
			Text: fmt.Sprintf("node %s claims to belong to cluster %s, but this is cluster %s",
				h.Node, h.Cluster, m.cfg.Files.ID.Cluster),
		}
	}
	if h.Node != id.Name {
		return &RefusedError{Reason: Reason(pki.WrongName),
			Text: fmt.Sprintf("the peer claims to be node %s, but its certificate is for %s", h.Node, id.Name)}
	}
	return nil
}

// Admission returns nil if the cluster state allows the node to open a stream, and the refusal
// otherwise.
//
// A node whose incarnation is lower than the recorded one is refused. An unknown node is refused
// only if its applied index is not higher than the local one. A node that was down while others
// joined must accept their streams to learn about them, and in that case their applied index is
// higher. A removed node has a lower index, and a removed incarnation is always refused.
func Admission(c *machines.Cluster, h Hello) *RefusedError {
	var (
		rec   members.Record
		tomb  members.Tombstone
		known bool
		gone  bool
		uuid  string
		index uint64
	)
	c.Read(func(v machines.View) {
		rec, known = v.Members.Get(h.Node)
		tomb, gone = v.Members.Tombstone(h.Node)
		_, uuid, _, _ = v.Members.Cluster()
		index = v.Index
	})
	switch {
	case uuid == "":
		return nil // this node has just joined and has no state yet
	case uuid != h.Cluster:
		return &RefusedError{Reason: Reason(pki.OtherCluster),
			Text: fmt.Sprintf("node %s claims to belong to cluster %s, but this is cluster %s", h.Node, h.Cluster, uuid)}
	case gone && h.Incarnation <= tomb.Incarnation:
		return &RefusedError{Reason: RemovedNode,
			Text: fmt.Sprintf("node %s was removed from the cluster in incarnation %d; join it again with a token",
				h.Node, tomb.Incarnation)}
	case known && h.Incarnation < rec.Incarnation:
		return &RefusedError{Reason: OldIncarnation,
			Text: fmt.Sprintf("node %s connected with the outdated incarnation %d; the admitted incarnation is %d",
				h.Node, h.Incarnation, rec.Incarnation)}
	case !known && h.Index <= index:
		return &RefusedError{Reason: UnknownNode,
			Text: fmt.Sprintf("node %s is not a member of this cluster; join it with a token", h.Node)}
	}
	return nil
}

// Dial opens a stream to a node for the protocol alpn. node is the name that the peer must have,
// and "" accepts any node of the cluster. A refusal by either end is returned as a *RefusedError.
// The caller owns the stream.
//
// Dial does not refuse a peer for having an old incarnation, because the leader must be able to
// reach a node that has not yet learned of its own admission. Protocols that depend on the
// incarnation can check it in Peer.
func (m *Mux) Dial(ctx context.Context, addr, alpn, node string) (Peer, net.Conn, error) {
	p, c, err := m.dial(ctx, addr, alpn, node)
	if err == nil {
		return p, c, nil
	}
	var r *RefusedError
	var pr *pki.RefusedError
	switch {
	case errors.As(err, &r):
	case errors.As(err, &pr):
		r = certRefused(pr)
		err = r
	}
	if r != nil {
		by := "here"
		if r.Remote {
			by = "there"
		}
		m.refused.WithLabelValues(alpn, string(r.Reason), by).Inc()
		m.log.Warn("cluster stream refused", zap.String("reason", string(r.Reason)), zap.String("why", r.Text),
			zap.String("by", by),
			zap.String("protocol", alpn), zap.String("address", addr), zap.String("peer", node))
	}
	return Peer{}, nil, fmt.Errorf("dial node %s at %s for %s: %w", node, addr, alpn, err)
}

func (m *Mux) dial(ctx context.Context, addr, alpn, node string) (_ Peer, _ net.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	raw, err := m.cfg.Network.Dial(ctx, node, addr)
	if err != nil {
		return Peer{}, nil, err
	}
	raw = multihome.Prepare(raw, useLinearTimeouts)
	// Closing the connection interrupts every blocking call below.
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	stopMux := context.AfterFunc(m.ctx, func() { _ = raw.Close() })
	defer stopMux()
	former := pki.NamesFunc(func(id pki.Identity) bool { return Former(m.cfg.Cluster, id) })
	c := tls.Client(raw, m.cfg.Files.ClientTLS(m.cfg.Now, pki.Want{Role: pki.Node, Name: node, Former: former}, alpn))
	defer func() {
		if !stop() && err == nil {
			err = ctx.Err()
		}
		if err != nil {
			_ = raw.Close()
			if ctx.Err() != nil {
				err = fmt.Errorf("%w (%w)", ctx.Err(), err)
			}
		}
	}()
	if err := c.HandshakeContext(ctx); err != nil {
		return Peer{}, nil, err
	}
	h := m.Hello()
	if err := h.check(); err != nil {
		return Peer{}, nil, err
	}
	if _, err := c.Write(encodeHello(h)); err != nil {
		return Peer{}, nil, err
	}
	got, rerr := readAnswer(c)
	id, err := pki.IdentityOf(c.ConnectionState().PeerCertificates[0])
	if err != nil {
		return Peer{}, nil, err
	}
	if rerr != nil {
		if rerr.Reason == OtherLife && rerr.Life > m.cfg.Life && m.cfg.Newer != nil {
			m.cfg.Newer(id.Name, rerr.Life)
		}
		return Peer{}, nil, rerr
	}
	if rerr := m.matches(got, id); rerr != nil {
		return Peer{}, nil, rerr
	}
	if rerr := m.checkClusterIncarnation(got); rerr != nil {
		return Peer{}, nil, rerr
	}
	// A lease from an old leader would keep this node a member that cannot serve its volumes.
	if rerr := m.checkFormat(got); rerr != nil && (alpn == ALPNRaft || alpn == ALPNLease) {
		return Peer{}, nil, rerr
	}
	return Peer{Hello: got, Addr: raw.RemoteAddr(), ALPN: alpn}, c, nil
}

// Close stops listening, closes every accepted stream and waits for all handlers to return.
func (m *Mux) Close() error {
	m.mu.Lock()
	if m.mu.closed {
		m.mu.Unlock()
		m.wg.Wait()
		return nil
	}
	m.mu.closed = true
	m.cancel()
	var err error
	if m.mu.ln != nil {
		err = m.mu.ln.Close()
	}
	for c := range m.mu.conns {
		_ = c.Close()
	}
	m.mu.Unlock()
	m.wg.Wait()
	m.events.Close()
	if m.cfg.Registerer != nil {
		m.cfg.Registerer.Unregister(m.refused)
		m.cfg.Registerer.Unregister(m.accepts)
	}
	return err
}
