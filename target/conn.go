package target

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/blockingconn"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/network/takeover"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// conn is an iSCSI connection. One goroutine at a time is its reader, which parses PDUs, runs short
// commands to completion and flushes the responses when the input is drained. Commands that can
// block go to the logical unit's pool. If a command run inline blocks after all, another goroutine
// becomes the reader (see inline). One writer goroutine flushes the responses that the pool queues.
type conn struct {
	closeAfter atomic.Pointer[chan struct{}] // delays the closing of the socket; see Server.LeaveAddress

	srv           *Server
	nc            net.Conn
	remote, local netip.AddrPort
	src           *iscsi.Buffer
	r             *iscsi.Reader
	s             *session // set at login, before full feature phase
	log           *zap.Logger

	closed chan struct{} // closed by shut
	once   sync.Once
	cause  error              // set before closed is closed
	tcp    *blockingconn.Conn // nc, if it is a TCP connection
	wake   chan struct{}

	cid                      uint16    // set at login, like the following fields
	since                    time.Time // end of login
	headerDigest, dataDigest bool
	track                    bool // maintain acked: multiple connections allowed, or keeps
	keeps                    bool // error recovery level 1

	lastRead atomic.Int64 // ns since the server's start
	// pinged is the time of the unanswered NOP-In, or of the last traffic since then. 0 means none.
	pinged atomic.Int64
	moved  uint64 // value of traffic at pinged; owned by Server.watch

	challenges [][]byte // CHAP challenges sent during login
	proof      string   // as session.proof, during login
	auth       *Auth    // auth has the accounts that were valid when the login began.
	refusal    string   // why the server refused the session, for our own log
	loginKey   loginKey

	tombs   map[uint32]struct{} // tags whose stray Data-Out is dropped silently; guarded by s.mu
	nextTTT atomic.Uint32

	// text guards a text negotiation, which may run on another connection's reader.
	text struct {
		sync.Mutex
		in  iscsi.TextBuffer
		out iscsi.TextQueue
		ttt uint32
		neg *iscsi.Negotiator
	}

	// acks holds the barriers that wait for ExpStatSN. acked is the last ExpStatSN received.
	acks struct {
		sync.Mutex
		list   []*ackBarrier
		closed bool
	}
	waiting atomic.Int32 // len(acks.list)
	acked   atomic.Uint32

	// tasks is the unused rest of the last batch of allocated tasks. The reader owns it.
	tasks []task

	// started is the device with commands that were started but not yet pushed. began is the time
	// at which the last command entered the gate, or left it if the reader completed the command.
	// The next command reuses that time if it arrived in the same batch, and 0 means that the time
	// is stale. The reader owns both fields.
	started block.Starter
	inBatch int // commands started but not pushed
	began   env.Boot

	// counted is the number of PDUs that the reader has read since countedFrom; see settleIfBusy.
	counted     int
	countedFrom int64

	// role hands the reader's role to another goroutine; see inline.
	role takeover.Guard

	// out guards the queue of responses.
	out struct {
		sync.Mutex
		q       []response
		pending int  // bytes queued and being written
		slow    bool // q has a response that flushNow must not send
		room    chan struct{}
	}
	flushing sync.Mutex // held while encoding and writing; guards the following fields
	w        *iscsi.Writer
	outlet   socketWriter // output of w if tcp is set
	spare    []response
	statSN   iscsi.Serial
	kept     []retainedResponse // in order of StatSN
	deadline time.Time
	failed   bool
}

// maxPending limits the bytes queued for a peer that does not read. Above it, the reader waits.
const maxPending = 16 << 20

func newConn(srv *Server, nc net.Conn) *conn {
	var tcp *blockingconn.Conn
	if tc, ok := nc.(*net.TCPConn); ok {
		tcp = blockingconn.New(tc)
		nc = tcp
	}
	c := &conn{
		srv: srv, nc: nc, tcp: tcp, closed: make(chan struct{}), wake: make(chan struct{}, 1),
		src: iscsi.NewBuffer(nc), tombs: map[uint32]struct{}{},
	}
	c.role.Init(inlineLimit, c.newReader)
	c.text.ttt = iscsi.ReservedTag
	c.remote, c.local = addrPort(nc.RemoteAddr()), addrPort(nc.LocalAddr())
	c.r = iscsi.NewReader(c.src, iscsi.DefaultMaxRecv)
	var dst io.Writer = nc
	if tcp != nil {
		c.outlet.init(tcp)
		dst = &c.outlet
	}
	c.w = iscsi.NewWriter(dst, iscsi.DefaultMaxRecv)
	c.log = srv.log.With(zap.Stringer("remote", c.remote))
	c.out.room = make(chan struct{}, 1)
	return c
}

func addrPort(a net.Addr) netip.AddrPort {
	if t, ok := a.(*net.TCPAddr); ok {
		ap := t.AddrPort()
		return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
	}
	return netip.AddrPort{}
}

// shut closes the socket, which triggers all other cleanup.
func (c *conn) shut(why error) {
	c.once.Do(func() {
		c.cause = why
		close(c.closed)
		c.closeSocket()
	})
}

// hungUp reports whether the initiator has closed the connection, even if the reader has not
// noticed yet.
func (c *conn) hungUp() bool {
	if c.tcp == nil {
		return false
	}
	gone := false
	err := c.tcp.Control(func(fd uintptr) {
		const closeWait, closed = 8, 7 // kernel TCP state numbers
		ti, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		gone = err == nil && (ti.State == closeWait || ti.State == closed)
	})
	return gone || err != nil
}

var (
	errLoggedOut = errors.New("logged out")
	errPeerGone  = errors.New("connection closed by the initiator")
)

// serve runs the connection from its first byte.
func (c *conn) serve() {
	id, err := c.login()
	c.srv.guard.done(c.challenges)
	c.srv.loginDone(c)
	if err != nil {
		closing := false // closed by this side
		select {
		case <-c.closed:
			closing = true
		default:
		}
		c.shut(err)
		switch {
		case c.s != nil:
			c.s.detach(c, err, nil)
		case closing, id.InitiatorName == "" && connlimit.HungUp(err): // a health check, or another node's probe
		case c.loginFailed(err, &id):
			level := zap.WarnLevel
			if le := new(iscsi.LoginError); errors.As(err, &le) && le.Status == iscsi.StatusServiceUnavailable {
				level = zap.InfoLevel // normal during startup; the initiator retries
			}
			c.log.Log(level, "login failed", zap.String("initiator", id.InitiatorName), zap.String("target", id.TargetName),
				zap.Error(err))
		}
		c.srv.dropConn(c)
		return
	}

	c.srv.wg.Add(1)
	go c.writer()
	c.read()
}

// login runs the login phase in lockstep. It returns the initiator's declared identity even on
// failure.
func (c *conn) login() (iscsi.LoginIdentity, error) {
	if err := c.nc.SetDeadline(time.Now().Add(c.srv.opt.LoginTimeout)); err != nil {
		return iscsi.LoginIdentity{}, err
	}

	m := iscsi.NewTargetLogin(iscsi.TargetLoginConfig{
		Want: c.srv.opt.Want, Rand: rand.Reader, Window: uint32(c.srv.opt.QueueDepth),
		Admit: func(id *iscsi.LoginIdentity) iscsi.Admission { return c.srv.admit(c, id) },
		Start: func(id *iscsi.LoginIdentity, p iscsi.Params) (uint16, iscsi.LoginStatus) {
			return c.srv.start(c, id, p)
		},
	})

	var data []byte
	for {
		b, err := c.r.Next()
		if err != nil {
			return m.Identity(), err
		}
		var req iscsi.LoginRequest
		if err := req.Decode(b); err != nil {
			return m.Identity(), err // not a login request: close without an answer
		}
		if data, err = c.r.AppendData(data[:0]); err != nil {
			return m.Identity(), err
		}
		st := m.Step(&req, data)
		if st.Done || st.Err != nil {
			c.authOutcome(st.Err, m.Identity().User)
		}
		if st.Done {
			c.text.neg, c.statSN = m.Negotiator(), m.StatSN()
			if req.TSIH == 0 {
				// The session exists: CmdSN of the login request is the next expected
				// (login requests are immediate).
				c.s.mu.Lock()
				c.s.expCmdSN = req.CmdSN
				c.s.maxCmdSN = req.CmdSN.Add(uint32(c.s.limits.depth)) - 1
				c.s.mu.Unlock()
			}
			st.Resp.ExpCmdSN, st.Resp.MaxCmdSN = c.s.window()
		}
		if err := c.w.Append(&st.Resp, st.Data); err != nil {
			return m.Identity(), err
		}
		if err := c.w.Flush(); err != nil {
			return m.Identity(), err
		}
		if st.Err != nil {
			if c.refusal != "" {
				st.Err.Why = c.refusal
			}
			return m.Identity(), st.Err
		}
		if st.Done {
			p := m.Params()
			c.r.MaxData, c.r.HeaderDigest, c.r.DataDigest = p.MaxRecv, p.HeaderDigest, p.DataDigest
			c.w.MaxData = c.s.limits.sendLimit(p.MaxSend)
			c.w.HeaderDigest, c.w.DataDigest = p.HeaderDigest, p.DataDigest
			return m.Identity(), c.nc.SetDeadline(time.Time{})
		}
	}
}

func (c *conn) onLogout(b *iscsi.BHS) error {
	var p iscsi.LogoutRequest
	if err := p.Decode(b); err != nil {
		return err
	}
	c.s.order(turn{c: c, f: func() { c.logout(&p) }}, p.CmdSN, p.Immediate)
	return nil
}

// logout closes the session or one of its connections. The affected commands end before the
// response is sent (RFC 7143 11.14).
func (c *conn) logout(p *iscsi.LogoutRequest) {
	s := c.s
	resp := &iscsi.LogoutResponse{ITT: p.ITT, Time2Wait: uint16(s.params.DefaultTime2Wait)}
	answer := func(r iscsi.LogoutResult) {
		resp.Response = r
		c.queue(response{pdu: resp})
		c.kick()
	}
	if p.Reason == iscsi.LogoutRecovery { // requires error recovery level 2
		answer(iscsi.LogoutNoRecovery)
		return
	}

	s.mu.Lock()
	all := p.Reason == iscsi.LogoutSession
	var x *conn
	if !all {
		if i := slices.IndexFunc(s.conns, func(o *conn) bool { return o.cid == p.CID }); i >= 0 {
			x = s.conns[i]
			all = len(s.conns) == 1
		}
	}

	s.leaving = s.leaving || all
	s.mu.Unlock()
	switch {
	case all:
		s.discardAllDataOut(func(*task) bool { return true })
		s.abort(func(*task) bool { return true }, func() {
			s.handleNexusLoss()
			s.loggedOut.Store(true)
			c.queue(response{pdu: resp, last: true})
			c.kick()
		})
	case x == nil:
		answer(iscsi.LogoutCIDNotFound)
	case x == c:
		s.discardAllDataOut(func(t *task) bool { return t.c == c })
		s.abort(func(t *task) bool { return t.c == c }, func() {
			c.queue(response{pdu: resp, last: true})
			c.kick()
		})
	default:
		s.detach(x, errLoggedOut, func() { answer(iscsi.LogoutClosed) })
	}
}

// ackBarrier calls f once everything sent before StatSN sn has been acknowledged.
type ackBarrier struct {
	sn    iscsi.Serial
	armed bool // sn is known
	f     func()
}

// afterAcks calls f when the initiator has acknowledged all currently queued responses, or the
// connection is closed. It sends a ping to solicit the acknowledgment.
func (c *conn) afterAcks(f func()) {
	x := &ackBarrier{f: f}
	c.acks.Lock()
	closed := c.acks.closed
	if !closed {
		c.acks.list = append(c.acks.list, x)
		c.waiting.Add(1)
	}
	c.acks.Unlock()
	if closed {
		f()
		return
	}
	c.queue(response{pdu: &iscsi.NopIn{ITT: iscsi.ReservedTag, TTT: pingTTT}, barrier: x})
	c.kick()
}

func (c *conn) arm(x *ackBarrier, sn iscsi.Serial) {
	c.acks.Lock()
	x.sn, x.armed = sn, true
	c.acks.Unlock()
	c.runBarriers(false)
}

// acknowledge processes the ExpStatSN of a PDU. It runs on the reader.
func (c *conn) acknowledge(sn iscsi.Serial) {
	if !iscsi.Serial(c.acked.Load()).Less(sn) {
		return
	}
	c.acks.Lock()
	c.acked.Store(uint32(sn))
	c.acks.Unlock()
	if c.waiting.Load() > 0 {
		c.runBarriers(false)
	}
}

// releaseBarriers releases all barriers of a closed connection.
func (c *conn) releaseBarriers() {
	c.acks.Lock()
	c.acks.closed = true
	c.acks.Unlock()
	c.runBarriers(true)
}

// runBarriers runs the barriers that have been acknowledged, or every barrier if all is set.
func (c *conn) runBarriers(all bool) {
	var run []func()
	c.acks.Lock()
	sn := iscsi.Serial(c.acked.Load())
	c.acks.list = slices.DeleteFunc(c.acks.list, func(f *ackBarrier) bool {
		if all || f.armed && f.sn.LessEq(sn) {
			run = append(run, f.f)
			c.waiting.Add(-1)
			return true
		}
		return false
	})
	c.acks.Unlock()
	for _, f := range run {
		f()
	}
}

// begin initializes the connection for a session. It does not call attach.
func (c *conn) begin(x *session, id *iscsi.LoginIdentity, p *iscsi.Params) {
	c.s, c.cid, c.since = x, id.CID, time.Now()
	c.headerDigest, c.dataDigest = p.HeaderDigest, p.DataDigest
	c.keeps = x.params.ErrorRecoveryLevel > 0
	c.track = c.keeps || x.params.MaxConnections > 1
	c.lastRead.Store(c.srv.now())
	if x.log != nil {
		c.log = x.log.With(zap.Stringer("remote", c.remote))
	}
}

// probe pings a silent connection and closes it if there is no response. On a slow link, the ping
// and its response queue behind data, so the peer counts as alive while data is moving.
func (c *conn) probe(now int64) {
	read := c.lastRead.Load()
	sent := c.pinged.Load()
	switch {
	case sent != 0 && read > sent: // any PDU shows that the peer is alive
		c.pinged.Store(0)
	case sent != 0:
		if t := c.traffic(); t-c.moved >= leastMoved {
			c.moved = t
			c.pinged.CompareAndSwap(sent, now)
			_ = c.nc.SetWriteDeadline(time.Now().Add(c.srv.opt.SendTimeout)) // fails only on a closed connection
		} else if now-sent > int64(c.s.limits.timeout) {
			c.shut(errSilent)
		}
	case now-read > int64(c.s.limits.interval):
		c.moved = c.traffic()
		c.pinged.Store(now)
		c.ping()
	}
}

// leastMoved is how many bytes must move within a timeout for the peer to count as alive. The TCP
// acknowledgment of the ping is not enough, because the kernel sends it even if the initiator
// hangs.
const leastMoved = 4 << 10

// traffic returns the number of bytes that the peer's TCP has acknowledged or sent. Bytes that only
// the local socket has accepted are no evidence that the peer is alive.
func (c *conn) traffic() (n uint64) {
	if c.tcp == nil {
		return 0
	}
	_ = c.tcp.Control(func(fd uintptr) { // it fails when the connection is closed
		if ti, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			n = ti.Bytes_acked + ti.Bytes_received
		}
	})
	return n
}

// ping sends a NOP-In that requests a response.
func (c *conn) ping() {
	c.queue(response{pdu: &iscsi.NopIn{ITT: iscsi.ReservedTag, TTT: pingTTT}})
	c.kick()
}

// pingTTT is the target transfer tag of every ping. It is a valid tag, because initiators respond
// only to those. conn.ttt starts at 1 and skips it in practice.
const pingTTT = 0xFFFFFFFE

var (
	errStalled = errors.New("the target process stalled")
	errSilent  = errors.New("the initiator did not respond to a NOP-In ping")
)
