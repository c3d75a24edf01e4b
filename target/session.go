package target

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// session is an I_T nexus with up to MaxConnections connections. CmdSN orders
// commands over all of them; a command's R2Ts, data and response go over the one
// that it came on (connection allegiance, RFC 7143 4.2.2.3).
type session struct {
	srv    *Server
	tgt    *servedTarget // nil in a discovery session
	tsih   uint16
	seq    uint64 // order of login in this server
	isid   iscsi.ISID
	name   string // normalized initiator name
	alias  string
	user   string
	proof  string // the initiator's Config.Own secret at login
	nexus  pr.Nexus
	params iscsi.Params
	limits limits
	since  time.Time
	in     map[*logicalUnit]Incarnation // of each gate when the session was admitted; guarded by mu
	log    *zap.Logger
	stats  sessionStats // its map is guarded by mu
	lost   sync.Once    // nexus loss is handled once

	readOnly bool           // ACL.ReadOnly named the initiator at its login
	remote   netip.AddrPort // of the first connection
	local    netip.Addr     // of the first connection
	rivalry  rivalry        // set at login
	// addressPort is the target port of the session's floating address, or 0 for the target's own port.
	addressPort uint16
	// loggedOut is set when the initiator has logged out.
	loggedOut atomic.Bool
	// classified is set once Server.hosts has the nexus, and continued is its entry there.
	classified, continued atomic.Bool
	asked                 atomic.Int64 // last query of a discovery session, in ns since the server's start
	copies                copyResults
	kept                  atomic.Int64 // bytes of Data-In kept for a SNACK, of all connections

	// attentions is the number of queued unit attentions, so that the path of
	// every command need not take mu.
	attentions atomic.Int32

	// mu guards what follows, and state, aborted, reading and ends of the
	// session's tasks. Lock order: Server.mu → session.mu → rangeQueue.mu.
	mu        sync.Mutex
	conns     []*conn          // in order of login, replaced and never changed in place
	leaving   bool             // logged out; ends with the connection that sends the response
	tasks     map[uint32]*task // by initiator task tag
	immediate int              // tasks among them that came with the I bit
	// heldCommands wait for their volumes, and are not among tasks.
	heldCommands heldCommands
	resets       map[*reset]struct{} // in progress
	expCmdSN     iscsi.Serial
	maxCmdSN     iscsi.Serial
	early        map[iscsi.Serial]turn // requests that arrived before their turn
	// delivering is set while a reader runs turns in order. Other readers then add their turns to
	// early and continue reading.
	delivering bool
	held       []heldTurn // task management that waits for commands sent before it
	ua         map[*logicalUnit][]scsi.ASC
	ended      bool
	running    int           // tasks not ended; only decreases once ended is set
	drained    chan struct{} // closed when ended and no task is left
}

// limits holds a session's non-negotiated settings, from its target or from the server.
type limits struct {
	depth             int // command window
	maxSend           int // bytes of a data segment, 0 = what the initiator declares
	interval, timeout time.Duration
}

// limits returns the limits of sessions with t. t is nil for discovery.
func (o *Options) limits(t *Target) limits {
	l := limits{depth: o.QueueDepth, interval: o.NopInterval, timeout: o.NopTimeout}
	if t == nil {
		return l
	}
	l.maxSend = t.MaxSend
	if t.QueueDepth != 0 {
		l.depth = t.QueueDepth
	}
	if t.NopInterval != 0 {
		l.interval = t.NopInterval
	}
	if t.NopTimeout != 0 {
		l.timeout = t.NopTimeout
	}
	return l
}

// sendLimit returns the maximum data segment length for an initiator that declared n.
func (l *limits) sendLimit(n int) int {
	if l.maxSend != 0 {
		return min(n, l.maxSend)
	}
	return n
}

// maxImmediate bounds immediate commands in progress (Reject 06h above it).
const maxImmediate = 64

// ConnInfo is a snapshot of a connection of a session.
type ConnInfo struct {
	CID                      uint16
	Remote, Local            netip.AddrPort
	Since                    time.Time
	HeaderDigest, DataDigest bool
}

// SessionInfo is a snapshot of a session. Remote and Local are those of the oldest
// connection, the first of Conns.
type SessionInfo struct {
	Target, Initiator, InitiatorAlias string
	ISID                              iscsi.ISID
	TSIH                              uint16
	User                              string // CHAP name
	Discovery                         bool
	Remote, Local                     netip.AddrPort
	Conns                             []ConnInfo // in order of login
	Since                             time.Time
	Params                            iscsi.Params
	Tasks                             int // commands in progress
	Connections                       int
	LUNs                              []int // that have received a command, sorted

	IOStats
	// Written lists the volumes that have accepted a write of the session, in any order.
	Written []string
	// Unflushed is the time since the session first wrote to the write cache of a LUN to which it has
	// never sent a flush or a FUA write, or 0.
	Unflushed time.Duration
	// Rivals lists the addresses that have repeatedly replaced each other's session under this initiator
	// name and ISID, most recently within five minutes. It is sorted.
	Rivals []netip.Addr
	// StandbyRepeated is set if the initiator keeps sending reads or writes to a standby port.
	// StandbyFailed is set if a standby port refused I/O other than a scan for labels over 30 seconds ago.
	// A path check with TEST UNIT READY or successful I/O clears both.
	StandbyRepeated, StandbyFailed bool
	// DigestErrors, Retransmits (answers to SNACK) and Rejects count PDUs.
	DigestErrors, Retransmits, Rejects uint64
}

func (s *session) info() SessionInfo {
	i := SessionInfo{
		Initiator: s.name, InitiatorAlias: s.alias, ISID: s.isid, TSIH: s.tsih, User: s.user, Discovery: s.tgt == nil,
		Since: s.since, Params: s.params, Rivals: s.rivalry.rivals(s.srv.now()),
		DigestErrors: s.stats.digests.Load(), Retransmits: s.stats.retransmits.Load(), Rejects: s.stats.rejects.Load(),
	}
	if s.tgt != nil {
		i.Target = s.tgt.iqn
	}
	s.mu.Lock()
	i.Tasks, i.LUNs, i.Written = s.running, s.stats.luns(), s.stats.written()
	i.IOStats, i.Unflushed = s.stats.sum(), s.stats.unflushed(s.srv.now())
	i.StandbyRepeated, i.StandbyFailed = s.stats.standbyIO(s.srv.now())
	conns := s.conns
	s.mu.Unlock()
	for _, c := range conns {
		i.Conns = append(i.Conns, ConnInfo{CID: c.cid, Remote: c.remote, Local: c.local, Since: c.since,
			HeaderDigest: c.headerDigest, DataDigest: c.dataDigest})
	}
	i.Connections = len(i.Conns)
	if len(i.Conns) > 0 {
		i.Remote, i.Local = i.Conns[0].Remote, i.Conns[0].Local
	}
	return i
}

// connections returns the session's current connections.
func (s *session) connections() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conns
}

// hungUp reports whether the initiator has closed every connection, even if the readers have not
// noticed yet.
func (s *session) hungUp() bool {
	for _, c := range s.connections() {
		if !c.hungUp() {
			return false
		}
	}
	return true
}

// announce sends a SCSI asynchronous event on one connection.
func (s *session) announce(sense *scsi.Sense) {
	if cs := s.connections(); len(cs) > 0 {
		cs[0].announce(sense)
	}
}

// incarnation returns the gate's incarnation from when the session first saw the logical unit.
func (s *session) incarnation(u *logicalUnit) Incarnation {
	s.mu.Lock()
	defer s.mu.Unlock()
	in, ok := s.in[u]
	if !ok { // the unit was mapped after login
		in = u.gate.Incarnation()
		s.in[u] = in
	}
	return in
}

// window returns ExpCmdSN and MaxCmdSN for a response. MaxCmdSN never goes back
// (§4.2.2.1).
func (s *session) window() (exp, mx iscsi.Serial) {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := s.limits.depth - len(s.tasks) + s.immediate - len(s.early) - max(0, len(s.heldCommands.byTag)-maxHeld)
	if free < 0 {
		free = 0
	}
	if m := s.expCmdSN.Add(uint32(free)) - 1; s.maxCmdSN.Less(m) {
		s.maxCmdSN = m
	}
	return s.expCmdSN, s.maxCmdSN
}

// turn is the action of a numbered request when its CmdSN is due: either delivering a command or
// calling f.
type turn struct {
	c *conn // where it arrived; nil: it outlives every connection
	t *task
	f func()
}

// heldTurn is a turn that waits until every command before sn has arrived.
type heldTurn struct {
	turn
	sn iscsi.Serial
}

// do runs the turn. own means that the caller is the reader of the turn's connection and that no
// other turn is waiting. do may then return a task for the caller to run inline.
func (u *turn) do(own bool) (run *task) {
	if u.t != nil {
		return u.t.deliver(own)
	}
	u.f()
	return nil
}

func (s *session) hasEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}

// order delivers a request to the device server when CmdSN sn is due. It reports whether sn was
// inside the window; a PDU outside the window is dropped silently. Due requests are run by one
// reader at a time in CmdSN order, across all connections. A command that should run on the reader
// is returned instead of being run, so that it does not delay other turns.
func (s *session) order(u turn, sn iscsi.Serial, immediate bool) (taken bool, run *task) {
	if immediate && (u.t != nil || !s.hasEnded()) { // the end of a session aborts its tasks
		return true, u.do(true)
	}
	s.mu.Lock()
	if s.ended || !s.wants(sn) {
		s.mu.Unlock()
		return false, nil
	}
	if sn != s.expCmdSN || s.delivering {
		if s.early == nil {
			s.early = map[iscsi.Serial]turn{}
		}
		s.early[sn] = u
		s.mu.Unlock()
		return true, nil
	}
	s.delivering = true
	// If other commands are waiting, this one is better run concurrently with them in the pool.
	own := len(s.early) == 0
	at := u
	for {
		s.expCmdSN++
		s.mu.Unlock()
		if r := at.do(own); r != nil {
			run = r
		}
		if at.c != nil && at.c != u.c {
			at.c.kick()
		}
		own = false
		s.mu.Lock()
		if len(s.held) > 0 {
			s.runHeld()
		}
		var next bool
		if len(s.early) > 0 {
			if at, next = s.early[s.expCmdSN]; next {
				delete(s.early, s.expCmdSN)
			}
		}
		if !next {
			s.delivering = false
			s.mu.Unlock()
			return true, run
		}
	}
}

// skipCmdSN marks a CmdSN as received although no request will arrive for it. The mark survives the
// loss of any connection. skipCmdSN reports whether the number was still expected.
func (s *session) skipCmdSN(sn iscsi.Serial) bool {
	taken, _ := s.order(turn{f: func() {}}, sn, false)
	return taken
}

// runAfterCmdSN executes the request u once every command with a CmdSN below sn has arrived on any
// connection. With a single connection it executes u immediately (RFC 7143 4.2.3.3 c). A session
// that has ended discards u.
func (s *session) runAfterCmdSN(u turn, sn iscsi.Serial) {
	s.mu.Lock()
	if s.ended {
		s.mu.Unlock()
		return
	}
	if len(s.conns) > 1 && s.expCmdSN.Less(sn) {
		s.held = append(s.held, heldTurn{u, sn})
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	u.do(true)
}

// runHeld runs the held turns that are due. mu is held on entry and on return.
func (s *session) runHeld() {
	for i := 0; i < len(s.held); {
		h := s.held[i]
		if s.expCmdSN.Less(h.sn) {
			i++
			continue
		}
		s.held = slices.Delete(s.held, i, i+1)
		s.mu.Unlock()
		h.do(false)
		h.c.kick()
		s.mu.Lock()
		i = 0
	}
}

// wants reports whether a CmdSN is in the window and not yet received. mu is held.
func (s *session) wants(sn iscsi.Serial) bool {
	if !sn.InWindow(s.expCmdSN, s.maxCmdSN) {
		return false
	}
	if len(s.early) == 0 {
		return true
	}
	_, have := s.early[sn]
	return !have
}

// inWindow reports whether a non-immediate PDU would be accepted.
func (s *session) inWindow(sn iscsi.Serial) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.ended && s.wants(sn)
}

// queueAttention queues a unit attention of a logical unit.
func (s *session) queueAttention(u *logicalUnit, code scsi.ASC) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || slices.Contains(s.ua[u], code) {
		return
	}
	if s.ua == nil {
		s.ua = map[*logicalUnit][]scsi.ASC{}
	}
	// A reset supersedes all unit attentions queued before it (SAM-5 5.14.2).
	if code>>8 == scsi.ASCPowerOn>>8 {
		s.attentions.Add(-int32(len(s.ua[u])))
		s.ua[u] = nil
	}
	s.ua[u] = append(s.ua[u], code)
	s.attentions.Add(1)
}

// takeAttention takes the oldest unit attention of a logical unit off the queue, for cmd to report.
func (s *session) takeAttention(u *logicalUnit, cmd *scsi.Command) (scsi.ASC, bool) {
	if s.attentions.Load() == 0 {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.ua[u]
	if len(q) == 0 {
		return 0, false
	}
	s.ua[u] = slices.Delete(slices.Clone(q), 0, 1)
	s.attentions.Add(-1)
	if q[0] == ascFirstLogin {
		return firstLoginCode(cmd), true
	}
	if q[0] == scsi.ASCPowerOn && u.powerLost.Load() {
		u.knowsLoss.Store(s.nexus, true)
	}
	return q[0], true
}

// dropAttention drops one kind of unit attention. REPORT LUNS uses it to clear 3F/0E.
func (s *session) dropAttention(code scsi.ASC) {
	if s.attentions.Load() == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for u, q := range s.ua {
		n := slices.DeleteFunc(slices.Clone(q), func(c scsi.ASC) bool { return c == code })
		s.attentions.Add(-int32(len(q) - len(n)))
		s.ua[u] = n
	}
}

// add registers a task. ok is false if its tag is in use, the session has ended, or there are too
// many immediate commands.
func (s *session) add(t *task) (ok, tooMany bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		return false, false
	}
	if s.tasks[t.itt] != nil || s.heldCommands.byTag[t.itt] != nil {
		return false, false
	}
	if t.immediate {
		if s.immediate >= maxImmediate || len(s.heldCommands.byTag) >= maxHeld {
			return false, true
		}
		s.immediate++
	}
	s.tasks[t.itt] = t
	s.running++
	t.begin()
	delete(t.c.tombs, t.itt)
	return true, false
}

// attach adds a connection. If the session already has a connection with the same CID, the new one
// replaces it (connection reinstatement, RFC 7143 6.3.4). The caller must then end the tasks of old
// and wait for them.
func (s *session) attach(c *conn) (old *conn, st iscsi.LoginStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || s.leaving {
		return nil, iscsi.StatusNoSession
	}
	i := slices.IndexFunc(s.conns, func(o *conn) bool { return o.cid == c.cid })
	if i < 0 && len(s.conns) >= s.params.MaxConnections {
		return nil, iscsi.StatusTooManyConnections
	}
	conns := slices.Clone(s.conns)
	if i >= 0 {
		old = conns[i]
		conns = slices.Delete(conns, i, i+1)
		s.unlink(old)
	}
	s.conns = append(conns, c)
	return old, iscsi.StatusSuccess
}

// unlink discards the requests from a connection that were not yet due. The initiator resends them
// on another connection (RFC 7143 7.2.1), unless it has aborted them. mu is held.
func (s *session) unlink(c *conn) {
	for sn, u := range s.early {
		switch {
		case u.c != c:
		case u.t != nil && u.t.forgone:
			s.early[sn] = turn{f: func() {}}
		default:
			delete(s.early, sn)
		}
	}
	s.held = slices.DeleteFunc(s.held, func(h heldTurn) bool { return h.c == c })
}

// detach removes a connection and aborts its tasks, as required below error recovery level 2. Other
// tasks continue, and the session ends with its last connection. done, if not nil, is called when
// the tasks have left the backend.
func (s *session) detach(c *conn, why error, done func()) {
	c.shut(why)
	c.releaseBarriers()
	if done == nil {
		done = func() {}
	}
	s.mu.Lock()
	i := slices.Index(s.conns, c)
	switch {
	case s.ended || i < 0: // the session has ended or the connection was replaced
		s.mu.Unlock()
		s.abort(func(t *task) bool { return t.c == c }, done)
		return
	case s.leaving || len(s.conns) == 1:
		s.mu.Unlock()
		s.end(why)
		done()
		return
	}
	s.conns = slices.Delete(slices.Clone(s.conns), i, i+1)
	s.unlink(c)
	left := s.conns[0]
	s.mu.Unlock()
	s.log.Info("connection ended", zap.Uint16("cid", c.cid), zap.Stringer("remote", c.remote),
		zap.NamedError("cause", why))
	if !errors.Is(why, errPeerGone) && !errors.Is(why, errLoggedOut) {
		left.queue(response{pdu: &iscsi.Async{Event: iscsi.AsyncDropConnection, Param1: c.cid,
			Param2: uint16(s.params.DefaultTime2Wait)}})
		left.kick()
	}
	s.abort(func(t *task) bool { return t.c == c }, done)
}

// drainInto makes g wait for the tasks that match.
func (s *session) drainInto(g *group, match func(*task) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.tasks {
		if match(t) {
			g.hold()
			t.ends = append(t.ends, g.release)
		}
	}
}

// end closes the session: its tasks are aborted, and when they have ended what
// belongs to the nexus is released.
func (s *session) end(why error) {
	s.mu.Lock()
	if s.ended {
		s.mu.Unlock()
		return
	}
	s.ended = true
	clear(s.early)
	s.held = nil
	conns := s.conns
	s.mu.Unlock()
	for _, c := range conns {
		c.shut(why)
		c.releaseBarriers()
	}
	g := &group{done: func() {
		s.handleNexusLoss()
		s.retireStats()
		s.noteDeparture(why)
		s.srv.forget(s) // listed until now, so that a new login of the nexus waits
		if s.emitEnded(why) {
			s.log.Info("session ended", zap.NamedError("cause", why))
		}
		close(s.drained)
	}}
	s.abortInto(g, func(*task) bool { return true })
	s.cancelResets(g)
	g.release()
}

// afterAcks calls done when every connection except c has acknowledged everything sent on it so far
// (RFC 7143 4.2.3.3 d). A task management response must not overtake the responses of the tasks
// that it affects.
func (s *session) afterAcks(c *conn, done func()) {
	g := &group{done: done}
	for _, o := range s.connections() {
		if o != c {
			g.hold()
			o.afterAcks(g.release)
		}
	}
	g.release()
}

// handleNexusLoss handles I_T nexus loss once, by releasing RESERVE and PREVENT. A logout calls it
// before responding, so that it is complete before the initiator's next login.
func (s *session) handleNexusLoss() {
	s.lost.Do(func() {
		if s.tgt == nil {
			return
		}
		for _, u := range s.tgt.units() {
			u.medium.forget(s.nexus)
			if _, err := u.res.Apply(context.Background(),
				pr.Request{Kind: pr.KindNexusLoss, Nexus: s.nexus}); err != nil {
				s.log.Warn("cannot release the reservation after I_T nexus loss", zap.String("volume", u.volume),
					zap.Error(err))
			}
		}
	})
}
