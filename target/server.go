// Package target implements the iSCSI target: portals, sessions and the SCSI device server on top
// of block devices. It is configured declaratively with Apply. It does not depend on the cluster,
// and gets cluster decisions through two small interfaces, Gate and Reservations.
//
// A command passes through these stages: conn reads and frames it, session orders it by CmdSN, task
// collects its Data-Out, check runs the SPC-4 checks in their standard order, rangeQueue queues it
// behind overlapping commands, exec runs it between Gate.Enter and Gate.Leave, and conn writes the
// response.
//
// Lock order:
//
//	Server.applyMu
//	└─ Server.mu
//	   └─ session.mu
//	      └─ rangeQueue.mu, pool.mu, conn.out
//	conn.text
//	└─ conn.flushing
//	   └─ session.mu, conn.out, conn.acks
package target

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// Server serves targets. Its methods are safe for concurrent use.
type Server struct {
	opt   Options
	log   *zap.Logger
	epoch time.Time // start time; the base of now
	stop  chan struct{}
	wg    sync.WaitGroup

	guard    *loginThrottle
	buffered atomic.Int64 // bytes of data phases in memory
	totals   totals
	limit    eventLimit
	hosts    continuedHosts
	stalls   stallTracker

	departures departures

	addresses atomic.Pointer[map[netip.Addr]*Address] // written under mu

	applyMu sync.Mutex // serializes Apply and Close

	mu        sync.Mutex
	closed    bool
	targets   map[string]*servedTarget // by normalized IQN
	listeners map[netip.AddrPort]*listener
	unopened  map[netip.AddrPort]error // errors of optional portals
	sessions  map[uint16]*session
	conns     map[*conn]struct{}
	lus       map[string]*logicalUnit    // by volume
	local     map[string]*Local          // reservations that survive a LUN removal, by volume
	draining  map[string]*drainingVolume // by volume
	stats     map[lunKey]*lunStats
	cut       map[string]uint64
	own       map[string]Account // by normalized initiator name
	discovery Auth
	floating  []netip.AddrPort
	refuse    []netip.Addr
	lost      map[pr.Nexus]bool // nexuses whose session was lost, for UA 29/07
	nextTSIH  uint16
	seq       uint64

	logins, discoveries connlimit.Set[*conn] // connections that are not logged in yet; discovery sessions
	loggedIn            connlimit.Known      // loggedIn has the sources that have logged in to a target.
}

// servedTarget is a target's current configuration and LUN map, as its sessions see them.
type servedTarget struct {
	iqn  string
	conf atomic.Pointer[Target]
	luns atomic.Pointer[map[scsi.LUN]*entry]
	// removed holds the login sequence number at which each LUN was removed. Older sessions must
	// not see that LUN mapped to another volume. Guarded by Server.mu.
	removed map[scsi.LUN]uint64
	list    []*entry // luns; guarded by Server.mu
}

func (n *servedTarget) entry(l scsi.LUN) *entry { return (*n.luns.Load())[l] }

// units lists the logical units of the target, each once.
func (n *servedTarget) units() (out []*logicalUnit) {
	for _, e := range *n.luns.Load() {
		if !slices.Contains(out, e.lu) {
			out = append(out, e.lu)
		}
	}
	return out
}

func (n *servedTarget) has(u *logicalUnit) bool {
	for _, e := range *n.luns.Load() {
		if e.lu == u {
			return true
		}
	}
	return false
}

// New starts a server that serves nothing yet.
func New(o Options) (*Server, error) {
	if err := o.defaults(); err != nil {
		return nil, fmt.Errorf("start target server: %w", err)
	}
	s := &Server{
		opt: o, log: o.Logger, epoch: time.Now(), stop: make(chan struct{}),
		targets: map[string]*servedTarget{}, listeners: map[netip.AddrPort]*listener{},
		sessions: map[uint16]*session{}, conns: map[*conn]struct{}{},
		lus: map[string]*logicalUnit{}, local: map[string]*Local{}, stats: map[lunKey]*lunStats{},
		draining: map[string]*drainingVolume{}, cut: map[string]uint64{}, lost: map[pr.Nexus]bool{},
		guard: newLoginThrottle(),
	}
	s.wg.Add(1)
	go s.watch()
	return s, nil
}

// now returns the monotonic time since the server's start, in ns.
func (s *Server) now() int64 { return int64(time.Since(s.epoch)) }

// forget takes an ended session off the list.
func (s *Server) forget(sess *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sessions[sess.tsih] == sess {
		delete(s.sessions, sess.tsih)
	}
	if sess.tgt == nil {
		for _, c := range sess.connections() {
			s.discoveries.Remove(c)
		}
	}
	if sess.tgt != nil {
		if len(s.lost) > 65536 {
			clear(s.lost)
		}
		s.lost[sess.nexus] = true
	}
}

func (s *Server) list() []*session {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]*session, 0, len(s.sessions))
	for _, x := range s.sessions {
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b *session) int { return int(a.seq) - int(b.seq) })
	return out
}

func (s *Server) sessionsOf(n *servedTarget) (out []*session) {
	for _, x := range s.list() {
		if x.tgt == n {
			out = append(out, x)
		}
	}
	return out
}

// notify queues the attentions of a reservation change.
func (s *Server) notify(u *logicalUnit, as []pr.Attention) {
	if len(as) == 0 {
		return
	}
	for _, x := range s.list() {
		if x.tgt == nil || !x.tgt.has(u) {
			continue
		}
		for _, a := range as {
			if a.For(x.nexus) {
				x.queueAttention(u, a.Code)
			}
		}
	}
}

// Nexus reports whether a nexus has a session, including one that is closing.
func (s *Server) Nexus(n pr.Nexus) bool {
	return slices.ContainsFunc(s.list(), func(x *session) bool { return x.tgt != nil && x.nexus == n })
}

// Sessions returns a snapshot of all sessions, in order of login.
func (s *Server) Sessions() []SessionInfo {
	var out []SessionInfo
	for _, x := range s.list() {
		out = append(out, x.info())
	}
	return out
}

// watch pings silent connections and detects stalls of the server itself.
func (s *Server) watch() {
	defer s.wg.Done()
	tick := 250 * time.Millisecond // suits per-target intervals, usually whole seconds
	for _, d := range []time.Duration{s.opt.NopInterval, s.opt.StallLimit} {
		if d > 0 {
			tick = min(tick, d/4)
		}
	}

	t := time.NewTicker(tick)
	defer t.Stop()
	last, swept := s.now(), int64(0)
	for {
		select {
		case <-s.stop:
			return
		case <-t.C:
		}
		now := s.now()
		if time.Duration(now-swept) > eventWindow/4 {
			swept = now
			s.emitSuppressed()
		}
		if stall := time.Duration(now - last); s.opt.StallLimit > 0 && stall > s.opt.StallLimit {
			s.log.Error("target process stalled; resetting all connections", zap.Duration("stall", stall))
			for _, x := range s.list() {
				x.end(errStalled)
			}
		}
		last = now
		for _, x := range s.list() {
			x.idle(now)
			if x.limits.interval > 0 {
				for _, c := range x.connections() {
					c.probe(now)
				}
			}
		}
	}
}

// Close refuses new logins, closes all sessions and returns when every command has left its backend
// and every goroutine has exited. The caller closes the devices.
func (s *Server) Close() error {
	s.applyMu.Lock()
	defer s.applyMu.Unlock()
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return ErrClosed
	}

	s.closed = true
	ls := s.listeners
	s.listeners = map[netip.AddrPort]*listener{}
	var cs []*conn
	for c := range s.conns {
		cs = append(cs, c)
	}

	s.mu.Unlock()
	close(s.stop)
	for _, l := range ls {
		_ = l.l.Close()
	}

	for _, c := range cs {
		c.shut(ErrClosed)
	}

	for _, x := range s.list() {
		x.end(ErrClosed)
	}

	s.mu.Lock()
	lus := s.lus
	s.mu.Unlock()
	for _, u := range lus {
		_ = u.stopSanitize(context.Background(), func(string) bool { return true })
	}

	s.wg.Wait()
	return nil
}

// HasSessions reports whether an initiator is logged in to a target.
func (s *Server) HasSessions() bool {
	return slices.ContainsFunc(s.list(), func(x *session) bool { return x.tgt != nil && !x.hasEnded() })
}
