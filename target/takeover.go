package target

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// A session belongs to the account that opened it. A login with another account can neither add a
// connection to it (join) nor replace it and inherit its reservations. So that a stale session does
// not lock out an initiator that changed its account, the existing session is pinged first.

// blocksLogin reports whether a session blocks a login of the same nexus. An initiator's own secret
// (Config.Own) proves that it owns the name, regardless of who used the name before. Server.mu is
// held.
func (x *session) blocksLogin(c *conn, user string) bool {
	if x.user == user || c.proof != "" || x.hungUp() {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return !x.ended
}

// checkTakeover refuses the login if the session that it would replace still responds. Otherwise it
// replaces that session.
func (s *Server) checkTakeover(c *conn, id *iscsi.LoginIdentity, p iscsi.Params, old *session) (uint16, iscsi.LoginStatus) {
	if old.respondsToPing() {
		c.refusal = fmt.Sprintf("a session with this initiator name and ISID is already open from %s with %s; "+
			"this login used %s", old.remote.Addr(), accountText(old.user), accountText(id.User))
		return 0, iscsi.StatusForbidden
	}
	old.end(errSilent)
	return s.start(c, id, p)
}

func accountText(user string) string {
	if user == "" {
		return "no CHAP account"
	}
	return fmt.Sprintf("CHAP account %q", user)
}

// respondsToPing pings a session's initiator and reports whether anything arrives within the
// session's ping timeout.
func (x *session) respondsToPing() bool {
	asked := x.srv.now()
	conns := x.connections()
	for _, c := range conns {
		c.ping()
	}

	limit := time.NewTimer(x.limits.timeout)
	defer limit.Stop()
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for {
		select {
		case <-look.C:
		case <-limit.C:
			return false
		case <-x.drained:
			return false
		}
		for _, c := range conns {
			if c.lastRead.Load() > asked && !c.hungUp() {
				return true
			}
		}
	}
}
