package target

import (
	"net/netip"
	"slices"
	"time"
)

// This file detects the mistakes of hosts that show in a session. All of its state is part of a
// session and has a fixed size, so no number of initiator names can make it grow.

// mistakeMemory is how long a repeated mistake is reported after its last occurrence.
const mistakeMemory = 5 * time.Minute

// Limits of a rivalry.
const (
	// minReturns is the number of returns that prove a rivalry. A host whose route fails over and back
	// returns once.
	minReturns = 3
	maxRivals  = 8
)

// rivalry is the history of a nexus whose open session was replaced from other addresses. Two hosts with
// the same initiator name and ISID do that to each other at each reconnect. A host with two interfaces
// uses two ISIDs, and a host that has moved does not return to its old address.
type rivalry struct {
	addresses []netip.Addr // never changed in place
	returns   int          // replacements from an address that had lost the session before
	last      int64        // time of the last replacement (Server.now)
}

// replaced returns the history after a login from one address has replaced the open session of another.
func (r rivalry) replaced(loser, winner netip.Addr, now int64) rivalry {
	if time.Duration(now-r.last) > mistakeMemory {
		r = rivalry{}
	}
	if slices.Contains(r.addresses, winner) {
		r.returns++
	}
	for _, a := range []netip.Addr{loser, winner} {
		if !slices.Contains(r.addresses, a) && len(r.addresses) < maxRivals {
			r.addresses = append(slices.Clone(r.addresses), a)
		}
	}
	r.last = now
	return r
}

// rivals returns the sorted addresses that keep replacing each other's session, or nil.
func (r rivalry) rivals(now int64) []netip.Addr {
	if r.returns < minReturns || time.Duration(now-r.last) > mistakeMemory {
		return nil
	}
	return slices.SortedFunc(slices.Values(r.addresses), netip.Addr.Compare)
}

// inheritRivalry continues the history of the newest session of the same nexus in olds. It must be
// called before the session is listed.
func (s *session) inheritRivalry(olds []*session) {
	var old *session
	for _, o := range olds {
		if o.nexus == s.nexus && (old == nil || o.seq > old.seq) {
			old = o
		}
	}
	if old == nil {
		return
	}
	s.rivalry = old.rivalry
	if old.remote.Addr() != s.remote.Addr() && !old.hungUp() {
		s.rivalry = s.rivalry.replaced(old.remote.Addr(), s.remote.Addr(), s.srv.now())
	}
}
