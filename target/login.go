package target

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// admit decides whether a login may proceed.
func (s *Server) admit(c *conn, id *iscsi.LoginIdentity) iscsi.Admission {
	no := func(st iscsi.LoginStatus) iscsi.Admission { return iscsi.Admission{Status: st} }
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return no(iscsi.StatusServiceUnavailable)
	}
	if _, ok := s.cut[id.InitiatorName]; ok {
		return no(iscsi.StatusForbidden)
	}
	c.loginKey = loginKeyOf(id.InitiatorName, id.TargetName)
	if s.guard.locked(c.remote.Addr(), c.loginKey, time.Now()) {
		c.refusal = "authentication has failed too often from this address"
		return no(iscsi.StatusServiceUnavailable)
	}
	if id.Discovery {
		if id.TSIH != 0 { // such a session has one connection (RFC 7143 13.2)
			return no(iscsi.StatusNoSession)
		}
		return iscsi.Admission{Auth: c.loginAuth(&s.discovery)}
	}

	n := s.targets[id.TargetName]
	if n == nil {
		return no(iscsi.StatusNotFound)
	}

	t, floating := n.conf.Load(), s.address(c.local.Addr())
	if !s.reachable(t, c) || !floating.exposes(n.iqn) {
		return no(iscsi.StatusNotFound)
	}
	if !t.ACL.Allows(id.InitiatorName, c.remote.Addr()) {
		return no(iscsi.StatusForbidden)
	}
	if t.Offline || floating.refusesLogins() {
		return no(iscsi.StatusServiceUnavailable)
	}
	if t.Redirect != "" && !t.redirectsTo(c.local) {
		st := iscsi.StatusMovedTemporarily
		if t.RedirectForever {
			st = iscsi.StatusMovedPermanently
		}
		return iscsi.Admission{Status: st, Address: t.Redirect}
	}

	var join *session
	if id.TSIH != 0 {
		x := s.sessions[id.TSIH]
		if x == nil || x.tgt != n || x.name != id.InitiatorName || x.isid != id.ISID {
			return no(iscsi.StatusNoSession)
		}
		// A session leaves with its floating address, so all of its connections must use that address.
		if x.local != c.local.Addr() && (floating != nil || s.address(x.local) != nil) {
			return no(iscsi.StatusNoSession)
		}
		join = x
	}

	for _, u := range n.units() {
		now := u.gate.Now()
		if err := u.gate.Enter(u.gate.Incarnation(), OpLogin, now); err != nil {
			if errors.Is(err, ErrStandby) || errors.Is(err, ErrUnavailable) || errors.Is(err, ErrNotReady) {
				continue // such a port accepts logins and reports its state
			}
			return no(iscsi.StatusServiceUnavailable)
		}
		if err := u.gate.Leave(u.gate.Incarnation(), OpLogin, now); err != nil {
			return no(iscsi.StatusServiceUnavailable)
		}
	}

	c.proof = string(s.own[id.InitiatorName].Secret)
	c.auth = s.authOf(id.InitiatorName, t)
	a := iscsi.Admission{Alias: t.Alias, TPGT: cmp.Or(floating.portOf(n.iqn), t.TPGT), Auth: c.loginAuth(c.auth)}
	if t.Want.MaxRecv != 0 {
		a.Want = &t.Want
	}
	if join != nil {
		a.Base = join.params
	}
	return a
}

// redirectsTo reports whether local is the portal that Redirect names. Redirecting such a
// connection would loop.
func (t *Target) redirectsTo(local netip.AddrPort) bool {
	p, err := iscsi.ParsePortal(t.Redirect)
	if err != nil || p.Port != local.Port() {
		return false
	}
	a, err := netip.ParseAddr(p.Host)
	return err == nil && a.Unmap() == local.Addr()
}

// reachable reports whether the connection came through a portal of the target.
func (s *Server) reachable(t *Target, c *conn) bool {
	for _, p := range t.Portals {
		l := s.listeners[p]
		if l != nil && l.addr.Port() == c.local.Port() &&
			(p.Addr().IsUnspecified() || p.Addr().Unmap() == c.local.Addr()) {
			return true
		}
	}
	return false
}

// allowed reports whether all connections of a session pass an access list.
func (s *session) allowed(a *ACL) bool {
	for _, c := range s.connections() {
		if !a.Allows(s.name, c.remote.Addr()) {
			return false
		}
	}
	return s.readOnly == a.readOnly(s.name)
}

// secretChanged reports whether the account of a login has received another secret since the login
// began. Server.mu is held.
func (s *Server) secretChanged(c *conn, id *iscsi.LoginIdentity, t *Target) bool {
	now := s.authOf(id.InitiatorName, t)
	return id.User != "" && now.required() && !bytes.Equal(c.auth.secret(id.User), now.secret(id.User))
}

// join adds a connection to the session of a login that succeeded.
func (s *Server) join(c *conn, id *iscsi.LoginIdentity, p *iscsi.Params) (uint16, iscsi.LoginStatus) {
	s.mu.Lock()
	x := s.sessions[id.TSIH]
	if _, cut := s.cut[id.InitiatorName]; s.closed || cut || x == nil || x.tgt == nil || x.tgt.iqn != id.TargetName ||
		x.name != id.InitiatorName || x.isid != id.ISID {
		s.mu.Unlock()
		return 0, iscsi.StatusNoSession
	}
	if x.user != id.User { // a session belongs to one identity (RFC 7143 12.1)
		s.mu.Unlock()
		c.refusal = fmt.Sprintf("the session was opened with %s, but this connection used %s", accountText(x.user),
			accountText(id.User))
		return 0, iscsi.StatusAuthFailure
	}
	if c.proof != string(s.own[id.InitiatorName].Secret) || s.secretChanged(c, id, x.tgt.conf.Load()) {
		s.mu.Unlock()
		return 0, iscsi.StatusAuthFailure
	}

	c.begin(x, id, p)
	old, st := x.attach(c)
	if st != iscsi.StatusSuccess {
		c.s = nil
		s.mu.Unlock()
		return 0, st
	}

	s.mu.Unlock()
	if old != nil {
		ended := make(chan struct{})
		old.s.detach(old, errConnReinstated, func() { close(ended) })
		select { // do not wait indefinitely for a hung disk
		case <-ended:
		case <-time.After(reinstateWait):
		}
	}

	c.log.Info("connection added", zap.Uint16("cid", c.cid), zap.Bool("reinstated", old != nil))
	return x.tsih, iscsi.StatusSuccess
}

var errConnReinstated = errors.New("the initiator reinstated the connection with a new login")

// start creates the session of a successful login, or joins an existing session.
func (s *Server) start(c *conn, id *iscsi.LoginIdentity, p iscsi.Params) (uint16, iscsi.LoginStatus) {
	if id.TSIH != 0 {
		return s.join(c, id, &p)
	}

	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return 0, iscsi.StatusServiceUnavailable
	}
	if _, ok := s.cut[id.InitiatorName]; ok {
		s.mu.Unlock()
		return 0, iscsi.StatusForbidden
	}
	if !id.Discovery && c.proof != string(s.own[id.InitiatorName].Secret) {
		s.mu.Unlock()
		return 0, iscsi.StatusAuthFailure
	}

	x := &session{
		srv: s, isid: id.ISID, name: id.InitiatorName, alias: id.InitiatorAlias, user: id.User, proof: c.proof,
		params: p, limits: s.opt.limits(nil),
		since: time.Now(), conns: []*conn{c}, remote: c.remote, local: c.local.Addr(),
		in: map[*logicalUnit]Incarnation{}, tasks: map[uint32]*task{}, drained: make(chan struct{}),
	}

	var olds []*session
	attentions := map[*logicalUnit]scsi.ASC{}
	if !id.Discovery {
		n := s.targets[id.TargetName]
		if n == nil {
			s.mu.Unlock()
			return 0, iscsi.StatusNotFound
		}
		// The access list or the accounts may have changed since the login began (SAFETY §4.9).
		t := n.conf.Load()
		x.readOnly = t.ACL.readOnly(x.name)
		if !t.ACL.Allows(x.name, c.remote.Addr()) {
			s.mu.Unlock()
			return 0, iscsi.StatusForbidden
		}
		if !s.staysAuthorized(x, t) || s.secretChanged(c, id, t) {
			s.mu.Unlock()
			return 0, iscsi.StatusAuthFailure
		}
		floating := s.address(x.local)
		if floating.refusesLogins() || !floating.exposes(n.iqn) {
			s.mu.Unlock()
			return 0, iscsi.StatusServiceUnavailable
		}
		x.tgt, x.limits, x.addressPort = n, s.opt.limits(t), floating.portOf(n.iqn)
		x.nexus = pr.Nexus{ID: scsi.TransportID{Name: id.InitiatorName, ISID: id.ISID, HasISID: true},
			Port: cmp.Or(x.addressPort, t.RelPort)}
		again := false
		for _, o := range s.sessions {
			switch {
			case o.tgt != n || o.name != x.name:
			case o.nexus == x.nexus && o.blocksLogin(c, id.User):
				s.mu.Unlock()
				return s.checkTakeover(c, id, p, o)
			case o.nexus == x.nexus:
				olds, again = append(olds, o), true
			case o.hungUp(): // end its nexus before this one begins
				olds = append(olds, o)
			}
		}
		x.inheritRivalry(olds)
		for _, u := range n.units() {
			x.in[u], attentions[u] = u.gate.Incarnation(), u.loginAttention(x.nexus, again || s.lost[x.nexus])
		}
		delete(s.lost, x.nexus)
	}

	tsih, ok := s.freeTSIH()
	if !ok {
		s.mu.Unlock()
		return 0, iscsi.StatusOutOfResources
	}

	s.nextTSIH, x.tsih = tsih, tsih
	s.seq++
	x.seq = s.seq
	s.sessions[tsih] = x
	c.begin(x, id, &p)
	var crowded *conn
	if id.Discovery {
		x.asked.Store(s.now())
		crowded = s.addDiscoverySession(c)
	}

	x.log = c.log.With(zap.String("initiator", x.name), zap.Uint16("tsih", tsih))
	if x.tgt != nil {
		x.log = x.log.With(zap.String("target", x.tgt.iqn))
	}

	c.log = x.log
	s.mu.Unlock()
	if crowded != nil {
		crowded.s.end(errTooManyConns)
	}

	s.reinstate(x, olds)
	for u, code := range attentions {
		x.queueAttention(u, code)
	}
	if s.emitEvent(x.event(EventLogin, nil)) {
		x.log.Info("session started", zap.Stringer("isid", x.isid), zap.Bool("discovery", id.Discovery))
	}
	return tsih, iscsi.StatusSuccess
}

// freeTSIH returns an unused session handle. Server.mu is held.
func (s *Server) freeTSIH() (tsih uint16, ok bool) {
	tsih = s.nextTSIH
	for range 1 << 16 {
		if tsih++; tsih != 0 && s.sessions[tsih] == nil {
			return tsih, true
		}
	}
	return 0, false
}

// reinstate ends the sessions that x replaces (RFC 7143 6.3.5). Their writes that are still running
// stay ahead of the new session's commands in the range queues.
func (s *Server) reinstate(x *session, olds []*session) {
	for _, old := range olds {
		old.end(errReinstated)
		select { // do not wait indefinitely for a hung disk
		case <-old.drained:
		case <-time.After(reinstateWait):
		}

		s.mu.Lock()
		delete(s.lost, x.nexus)
		s.mu.Unlock()
	}
}

// reinstateWait is how long a login waits for the old session of its nexus to
// release what it held.
const reinstateWait = time.Second

var errReinstated = errors.New("the initiator reinstated the session with a new login")
