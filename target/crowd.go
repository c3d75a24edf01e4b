package target

import (
	"errors"
	"net/netip"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/crowd"
)

// Whoever reaches a portal may begin a login and look for targets, without a name that
// anybody knows. Both are short, so nobody is refused for the crowd that another has sent:
// the source with the most connections loses its oldest.

// Limits of discovery sessions. An initiator asks once and leaves.
const (
	maxDiscoveries         = 256 // in all
	maxDiscoveriesOfSource = 32
	discoveryIdle          = 15 * time.Second // without a question
)

var (
	errCrowded = errors.New("too many connections of one source")
	errIdle    = errors.New("the discovery session was idle")
)

// makeRoom decides about a new connection that is not logged in yet when there are as many
// as may be. It is taken in the place of one whose source has more of them; where every
// source has the same, who came first is let finish. A source that has logged in to a target
// before also displaces any source that has not. Server.mu is held.
func (s *Server) makeRoom(remote netip.Addr) (out *conn, ok bool) {
	if s.logins.Len() < s.opt.MaxLogins {
		return nil, true
	}
	from, n := s.logins.Largest()
	switch source := crowd.Source(remote); {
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

// discovered counts a discovery session and returns the connection of the one that ends for
// it, nil if none does. Server.mu is held.
func (s *Server) discovered(c *conn) (out *conn) {
	w := &s.discoveries
	from := crowd.Source(c.remote.Addr())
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

// idle ends a discovery session that asks nothing.
func (s *session) idle(now int64) {
	if s.tgt == nil && now-s.asked.Load() > int64(discoveryIdle) {
		s.end(errIdle)
	}
}
