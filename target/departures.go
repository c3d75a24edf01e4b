package target

import (
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Departure describes how an initiator has last left a target.
type Departure struct {
	Target    string
	Initiator string // in lowercase
	Time      time.Time
	// Silent is set if the initiator stopped responding, so it may still have a disk mounted. Otherwise it has
	// logged out or has closed its connection.
	Silent bool
}

// maxDepartures limits the remembered departures, because an open target admits any name.
const maxDepartures = 1024

// departures holds the last departure of each initiator from each target.
type departures struct {
	mu   sync.Mutex
	last map[[2]string]Departure
}

// noteDeparture records the end of a session, unless the target has ended it for a reason of its own.
func (s *session) noteDeparture(why error) {
	left := s.loggedOut.Load() || errors.Is(why, errPeerGone) || errors.Is(why, syscall.ECONNRESET)
	if s.tgt != nil && (left || isSilence(why)) {
		s.srv.departures.add(Departure{Target: s.tgt.iqn, Initiator: strings.ToLower(s.name), Time: time.Now(), Silent: !left})
	}
}

// isSilence reports whether a connection has ended because nothing arrived from the initiator.
func isSilence(why error) bool {
	if e, ok := errors.AsType[net.Error](why); ok && e.Timeout() {
		return true
	}
	return errors.Is(why, errSilent) || errors.Is(why, syscall.EHOSTUNREACH) || errors.Is(why, syscall.ENETUNREACH)
}

func (ds *departures) add(d Departure) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.last == nil {
		ds.last = map[[2]string]Departure{}
	}
	ds.last[[2]string{d.Target, d.Initiator}] = d
	if len(ds.last) > maxDepartures {
		least := slices.MaxFunc(slices.Collect(maps.Values(ds.last)), byImportance)
		delete(ds.last, [2]string{least.Target, least.Initiator})
	}
}

// byImportance puts silent departures first, and then the newest.
func byImportance(a, b Departure) int {
	switch {
	case a.Silent == b.Silent:
		return b.Time.Compare(a.Time)
	case a.Silent:
		return -1
	}
	return 1
}

// Departures returns the last departure of each initiator from each target, the silent ones first and then the
// newest. A session that Sessions no longer lists has its departure here, unless the target has ended it.
func (s *Server) Departures() []Departure {
	s.departures.mu.Lock()
	defer s.departures.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.departures.last), byImportance)
}
