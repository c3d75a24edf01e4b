package target

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// loginThrottle slows down attempts to guess secrets. It also tracks outstanding challenges to
// prevent reflection attacks (RFC 7143 9.2.1).
type loginThrottle struct {
	mu         sync.Mutex
	addrs      map[netip.Addr]*failures // by source
	challenges map[string]int
}

type failures struct {
	n      int
	last   time.Time
	logins map[loginKey]bool // the logins that have failed, at most authMaxLogins
}

// loginKey is the hash of the initiator name and the target name of a login.
type loginKey uint64

var loginSeed = maphash.MakeSeed()

func loginKeyOf(initiator, target string) loginKey {
	return loginKey(maphash.String(loginSeed, initiator+" "+target))
}

// Lockout rules. Each failure delays the response, and failures are forgotten after a quiet period.
// Once an address reaches the limit, the logins that have failed are refused with a status that makes
// initiators retry later. Its other logins are not, because all guests of a hypervisor share one
// address. An address that has failed under authMaxLogins names is refused under any name.
const (
	authForget    = 60 * time.Second
	authDelay     = 50 * time.Millisecond // for the first failure, doubled for each further one
	authMaxDelay  = 2 * time.Second
	authLimit     = 10
	authMaxAddrs  = 4096
	authMaxLogins = 64
	authLockedFor = 10 * time.Second
)

func newLoginThrottle() *loginThrottle {
	return &loginThrottle{addrs: map[netip.Addr]*failures{}, challenges: map[string]int{}}
}

// locked reports whether a login is locked out because of failures from its source.
func (g *loginThrottle) locked(a netip.Addr, login loginKey, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.addrs[connlimit.Source(a)]
	return f != nil && f.n >= authLimit && now.Sub(f.last) < authLockedFor &&
		(f.logins[login] || len(f.logins) >= authMaxLogins)
}

// failed counts a failure and returns how long to wait before answering it.
func (g *loginThrottle) failed(a netip.Addr, login loginKey, now time.Time) time.Duration {
	a = connlimit.Source(a)
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.addrs) >= authMaxAddrs {
		for k, f := range g.addrs {
			if now.Sub(f.last) > authForget {
				delete(g.addrs, k)
			}
		}
		if len(g.addrs) >= authMaxAddrs {
			clear(g.addrs)
		}
	}
	f := g.addrs[a]
	if f == nil || now.Sub(f.last) > authForget {
		f = &failures{logins: map[loginKey]bool{}}
		g.addrs[a] = f
	}
	if len(f.logins) < authMaxLogins {
		f.logins[login] = true
	}
	f.n++
	f.last = now
	return retry.Delay(authDelay, authMaxDelay, f.n-1)
}

func (g *loginThrottle) succeeded(a netip.Addr) {
	g.mu.Lock()
	delete(g.addrs, connlimit.Source(a))
	g.mu.Unlock()
}

func (g *loginThrottle) issue(ch []byte) {
	g.mu.Lock()
	g.challenges[string(ch)]++
	g.mu.Unlock()
}

func (g *loginThrottle) done(chs [][]byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, ch := range chs {
		if g.challenges[string(ch)]--; g.challenges[string(ch)] <= 0 {
			delete(g.challenges, string(ch))
		}
	}
}

func (g *loginThrottle) outstanding(ch []byte) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.challenges[string(ch)] > 0
}

// authOf returns the authentication required of an initiator at a target. The initiator must use
// its own account if it has one, otherwise the account that the access list binds to its name,
// otherwise any of the target's accounts. Server.mu is held.
func (s *Server) authOf(initiator string, t *Target) *Auth {
	x := t.Auth
	if own, ok := s.own[initiator]; ok {
		x.Accounts = []Account{own}
		if string(x.Out.Secret) == string(own.Secret) {
			x.Out = Account{}
		}
	} else {
		x.Accounts = t.accountsOf(initiator)
	}
	return &x
}

// accountsOf returns the target's accounts that may log in under an initiator's name.
func (t *Target) accountsOf(initiator string) []Account {
	name, bound := t.ACL.account(initiator)
	if !bound {
		return t.Auth.Accounts
	}
	// An account that the target does not have gets no secret, so it can never authenticate.
	return []Account{{Name: name, Secret: t.Auth.secret(name)}}
}

// staysAuthorized reports whether a session may continue after a change of accounts. Server.mu is
// held.
func (s *Server) staysAuthorized(x *session, t *Target) bool {
	if x.proof != "" {
		own, ok := s.own[x.name]
		return !ok || x.proof == string(own.Secret)
	}
	a := Auth{Accounts: t.accountsOf(x.name)}
	return !a.required() || a.secret(x.user) != nil
}

// loginAuth converts an authentication configuration for the login state machine.
func (c *conn) loginAuth(a *Auth) iscsi.LoginAuth {
	la := iscsi.LoginAuth{Required: a.required(), Algorithms: a.Algorithms}
	if !la.Required {
		return la
	}
	la.Secret = a.secret
	la.OutName, la.OutSecret = a.Out.Name, a.Out.Secret
	la.Outstanding = c.srv.guard.outstanding
	la.Issued = func(ch []byte) {
		c.challenges = append(c.challenges, ch)
		c.srv.guard.issue(ch)
	}
	return la
}

// authOutcome handles a failed or successful authentication before the final response is sent.
func (c *conn) authOutcome(err *iscsi.LoginError, user string) {
	if len(c.challenges) > 0 && (err != nil || user != "") {
		defer func() {
			c.srv.guard.done(c.challenges)
			c.challenges = nil
		}()
	}
	switch {
	case err != nil && err.Status == iscsi.StatusAuthFailure:
		wait := c.srv.guard.failed(c.remote.Addr(), c.loginKey, time.Now())
		c.log.Debug("authentication failed", zap.Error(err),
			zap.Duration("answered_after", wait)) // serve logs it, rate-limited
		select {
		case <-time.After(wait):
		case <-c.closed:
		}
	case err == nil && user != "":
		c.srv.guard.succeeded(c.remote.Addr())
	}
}
