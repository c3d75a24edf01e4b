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
	"github.com/blockhouse-san/blockhouse/internal/kernelwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// conn is a connection. One goroutine at a time is its reader: it takes PDUs
// apart, runs short commands to completion and flushes the responses when the
// input is drained. What can block is handed off to the logical unit's pool; a
// command that was run in place and turns out to block hands the role of the
// reader on (see inline). One writer goroutine flushes what the pool queues.
type conn struct {
	srv           *Server
	nc            net.Conn
	remote, local netip.AddrPort
	src           *iscsi.Buffer
	r             *iscsi.Reader
	s             *session // set at login, before full feature phase
	log           *zap.Logger

	closed chan struct{} // closed by shut
	once   sync.Once
	cause  error            // set before closed is closed
	tcp    *kernelwait.Conn // nc, if it is a TCP connection
	wake   chan struct{}

	cid                      uint16    // set at login, with what follows
	since                    time.Time // end of login
	headerDigest, dataDigest bool
	track                    bool // acked is kept: there may be other connections, or keeps
	keeps                    bool // error recovery level 1

	lastRead atomic.Int64 // ns since the server's start
	pinged   atomic.Int64 // when an unanswered NOP-In was sent, or the peer lived since; 0 = none
	moved    uint64       // what traffic told at pinged; of the server's watch

	challenges [][]byte // CHAP challenges sent during login
	proof      string   // as session.proof, during login
	auth       *Auth    // auth has the accounts that were valid when the login began.
	refusal    string   // why the server refused the session, for our own log

	tombs   map[uint32]struct{} // tags whose stray Data-Out is dropped silently; guarded by s.mu
	nextTTT atomic.Uint32

	// text guards a text negotiation: its turn may come on another reader.
	text struct {
		sync.Mutex
		in  iscsi.TextBuffer
		out iscsi.TextQueue
		ttt uint32
		neg *iscsi.Negotiator
	}

	// acks are who waits for ExpStatSN; acked is the last one received.
	acks struct {
		sync.Mutex
		list   []*ackBarrier
		closed bool
	}
	waiting atomic.Int32 // len(acks.list)
	acked   atomic.Uint32

	// tasks are what is left of the last piece of memory for tasks; of the reader.
	tasks []task

	// started has what was started and not pushed; began is when the last command entered the
	// gate, or left it if the reader did it, and when the next one enters that has arrived with it;
	// 0: that is too long ago. Both are of the reader.
	started block.Starter
	inBatch int // how many that are
	began   env.Boot

	// role passes the reader's role on, see inline.
	role struct {
		sync.Mutex
		inline  bool   // a command runs on the reader
		turns   uint64 // how many did
		seen    uint64 // turns when the reader was last looked at
		watched bool   // timer runs
		timer   *time.Timer
	}

	// out guards the queue of responses.
	out struct {
		sync.Mutex
		q       []response
		pending int  // bytes queued and being written
		slow    bool // q has a response that is not for flushNow
		room    chan struct{}
	}
	flushing sync.Mutex // held by who encodes and writes; guards what follows
	w        *iscsi.Writer
	outlet   outlet // of w, with tcp
	spare    []response
	statSN   iscsi.Serial
	kept     []kept // in order of StatSN
	deadline time.Time
	failed   bool
}

// maxPending bounds what is queued for a peer that does not read; above it the
// reader waits.
const maxPending = 16 << 20

func newConn(srv *Server, nc net.Conn) *conn {
	var tcp *kernelwait.Conn
	if tc, ok := nc.(*net.TCPConn); ok {
		tcp = kernelwait.New(tc)
		nc = tcp
	}
	c := &conn{
		srv: srv, nc: nc, tcp: tcp, closed: make(chan struct{}), wake: make(chan struct{}, 1),
		src: iscsi.NewBuffer(nc), tombs: map[uint32]struct{}{},
	}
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

// shut closes the socket; everything else follows from that.
func (c *conn) shut(why error) {
	c.once.Do(func() {
		c.cause = why
		close(c.closed)
		_ = c.nc.Close()
	})
}

// hungUp tells whether the initiator has closed the connection, which the reader
// may not have noticed yet.
func (c *conn) hungUp() bool {
	if c.tcp == nil {
		return false
	}
	gone := false
	err := c.tcp.Control(func(fd uintptr) {
		const closeWait, closed = 8, 7 // states of TCP as the kernel numbers them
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
		closing := false // by us
		select {
		case <-c.closed:
			closing = true
		default:
		}
		c.shut(err)
		switch {
		case c.s != nil:
			c.s.detach(c, err, nil)
		case closing, errors.Is(err, io.EOF) && id.InitiatorName == "":
		case c.loginFailed(err, &id):
			level := zap.WarnLevel
			if le := new(iscsi.LoginError); errors.As(err, &le) && le.Status == iscsi.StatusServiceUnavailable {
				level = zap.InfoLevel // as at every start, until the node serves: the initiator tries again
			}
			c.log.Log(level, "login failed", zap.String("initiator", id.InitiatorName), zap.String("target", id.TargetName),
				zap.Error(err))
		}
		c.srv.dropConn(c)
		return
	}

	if c.tcp != nil && c.s.tgt != nil {
		c.tcp.Settle() // if not, all goes on as before
	}
	c.srv.wg.Add(1)
	go c.writer()
	c.read()
}

// login runs the login phase in lock step. It returns what the initiator has said
// of itself also when it fails.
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

// logout closes the session or one of its connections. What is in progress there ends
// before the response (RFC 7143 11.14).
func (c *conn) logout(p *iscsi.LogoutRequest) {
	s := c.s
	resp := &iscsi.LogoutResponse{ITT: p.ITT, Time2Wait: uint16(s.params.DefaultTime2Wait)}
	answer := func(r iscsi.LogoutResult) {
		resp.Response = r
		c.queue(response{pdu: resp})
		c.kick()
	}
	if p.Reason == iscsi.LogoutRecovery { // it takes error recovery level 2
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
		s.abort(func(*task) bool { return true }, func() {
			s.lose()
			s.loggedOut.Store(true)
			c.queue(response{pdu: resp, last: true})
			c.kick()
		})
	case x == nil:
		answer(iscsi.LogoutCIDNotFound)
	case x == c:
		s.abort(func(t *task) bool { return t.c == c }, func() {
			c.queue(response{pdu: resp, last: true})
			c.kick()
		})
	default:
		s.detach(x, errLoggedOut, func() { answer(iscsi.LogoutClosed) })
	}
}

// ackBarrier is f that waits for the acknowledgement of what was sent before StatSN sn.
type ackBarrier struct {
	sn    iscsi.Serial
	armed bool // sn is known
	f     func()
}

// afterAcks calls f when the initiator has acknowledged all responses that are queued
// now, or the connection is closed. A ping asks for it.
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
	c.pass(false)
}

// acknowledge takes the ExpStatSN of a PDU. It runs on the reader.
func (c *conn) acknowledge(sn iscsi.Serial) {
	if !iscsi.Serial(c.acked.Load()).Less(sn) {
		return
	}
	c.acks.Lock()
	c.acked.Store(uint32(sn))
	c.acks.Unlock()
	if c.waiting.Load() > 0 {
		c.pass(false)
	}
}

// releaseBarriers lets everyone go who waits for a connection that is gone.
func (c *conn) releaseBarriers() {
	c.acks.Lock()
	c.acks.closed = true
	c.acks.Unlock()
	c.pass(true)
}

// pass calls who has waited long enough.
func (c *conn) pass(all bool) {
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

// begin makes the connection one of a session, but for attach.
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

// probe pings who is silent, and resets who does not answer. On a slow link the ping waits
// behind data, and its answer too: as long as they move, the peer lives.
func (c *conn) probe(now int64) {
	read := c.lastRead.Load()
	sent := c.pinged.Load()
	switch {
	case sent != 0 && read > sent: // whatever it sent, it lives
		c.pinged.Store(0)
	case sent != 0:
		if t := c.traffic(); t-c.moved >= leastMoved {
			c.moved = t
			c.pinged.CompareAndSwap(sent, now)
			_ = c.nc.SetWriteDeadline(time.Now().Add(c.srv.opt.SendTimeout)) // a closed one needs none
		} else if now-sent > int64(c.s.limits.timeout) {
			c.shut(errSilent)
		}
	case now-read > int64(c.s.limits.interval):
		c.moved = c.traffic()
		c.pinged.Store(now)
		c.ping()
	}
}

// leastMoved is how many bytes within a timeout are a sign of life. The acknowledgement of the
// ping is none: that comes from a kernel whose initiator may hang.
const leastMoved = 4 << 10

// traffic counts the bytes that the peer's TCP has acknowledged and sent. What our own socket
// has taken says nothing of the peer.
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

// ping asks the initiator for an answer.
func (c *conn) ping() {
	c.queue(response{pdu: &iscsi.NopIn{ITT: iscsi.ReservedTag, TTT: pingTTT}})
	c.kick()
}

// pingTTT is the tag of every ping: a valid one, because initiators answer only
// those. conn.ttt starts at 1 and skips it in practice.
const pingTTT = 0xFFFFFFFE

var (
	errStalled = errors.New("the server stalled")
	errSilent  = errors.New("the initiator does not answer a NOP-In")
)
