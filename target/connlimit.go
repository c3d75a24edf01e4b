package target

import (
	"errors"
	"net/netip"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// Any unauthenticated client that reaches a portal can start a login or a discovery session. Both
// are short-lived. So that one source cannot lock out others by flooding, the source with the most
// connections loses its oldest connection when a limit is reached.

// Limits of discovery sessions. An initiator normally sends one query and logs out.
const (
	maxDiscoveries         = 256 // in total
	maxDiscoveriesOfSource = 32
	discoveryIdle          = 15 * time.Second // without a query
)

var (
	errTooManyConns = errors.New("too many connections from one source address")
	errIdle         = errors.New("the discovery session was idle for too long")
)

// evictPendingLogin decides whether to accept a new connection, and returns the connection to close
// for it if MaxLogins has been reached. The new connection displaces one from a source that has
// more pending logins. If all sources have equally many, the earlier connections may finish. A
// source that has logged in to a target before also displaces any source that has not. Server.mu is
// held.
func (s *Server) evictPendingLogin(remote netip.Addr) (out *conn, ok bool) {
	if s.logins.Len() < s.opt.MaxLogins {
		return nil, true
	}
	from, n := s.logins.Largest()
	switch source := connlimit.Source(remote); {
	case s.logins.Of(source)+1 < n:
		out, ok = s.logins.Oldest(from), true
	case s.loggedIn.Has(source):
		out, ok = s.logins.OldestUnknown(&s.loggedIn)
	}
	if ok {
		s.logins.Remove(out)
	}
	return out, ok
}

// addDiscoverySession registers a discovery session and returns the connection of the session that
// it displaces, or nil. Server.mu is held.
func (s *Server) addDiscoverySession(c *conn) (out *conn) {
	w := &s.discoveries
	from := connlimit.Source(c.remote.Addr())
	w.Add(c, from)
	switch {
	case w.Of(from) > maxDiscoveriesOfSource:
	case w.Len() > maxDiscoveries:
		from, _ = w.Largest()
	default:
		return nil
	}
	out = w.Oldest(from)
	w.Remove(out)
	return out
}

// idle closes a discovery session that has been idle for too long.
func (s *session) idle(now int64) {
	if s.tgt == nil && now-s.asked.Load() > int64(discoveryIdle) {
		s.end(errIdle)
	}
}
