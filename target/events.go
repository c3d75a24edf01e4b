package target

import (
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// EventKind is the type of an event.
type EventKind string

// The events of a server.
const (
	EventLogin       EventKind = "session.login"     // a session began
	EventLogout      EventKind = "session.logout"    // the initiator logged out
	EventDrop        EventKind = "session.dropped"   // it ended without a logout; see Cause
	EventAuthFailure EventKind = "login.auth-failed" // CHAP; Cause has the CHAP name
	EventRefused     EventKind = "login.refused"     // any other failed login, or with a TSIH an empty discovery
	EventStoreError  EventKind = "lun.store-error"   // the store under a LUN failed a command
)

// Event is passed to Options.OnEvent. Fields that do not apply are zero.
type Event struct {
	Time              time.Time
	Kind              EventKind
	Target, Initiator string
	User              string // authenticated CHAP name
	Remote            netip.AddrPort
	ISID              iscsi.ISID
	TSIH              uint16
	Discovery         bool
	LUN               scsi.LUN
	Volume            string
	Cause             string
	// Suppressed is the number of events of this kind and source (address or volume) that were
	// suppressed since the last reported one. An event with only Kind, Time and the source set, and
	// with Cause "suppressed", closes such a series.
	Suppressed uint64
}

// Rate limits for events, per eventWindow. They keep a flood of connections from pushing important
// events out of the log. The counters in Stats include suppressed events.
const (
	eventWindow       = time.Minute
	eventsPerSource   = 60  // logins, logouts and drops of an address
	failuresPerSource = 5   // failed logins of an address, errors of a store
	failuresInAll     = 100 // failed logins of all addresses
	eventSources      = 4096
)

type eventSource struct {
	kind   EventKind
	addr   netip.Addr
	volume string
}

type eventCount struct {
	since            time.Time
	told, suppressed uint64
}

// eventLimit rate-limits events.
type eventLimit struct {
	mu  sync.Mutex
	src map[eventSource]*eventCount
	all eventCount // failed logins
}

func (e *Event) source() eventSource {
	s := eventSource{kind: e.Kind, volume: e.Volume}
	if e.Volume == "" {
		s.addr = connlimit.Source(e.Remote.Addr())
	}
	return s
}

// take reports whether e may be emitted, and fills in the number of events suppressed before it.
func (l *eventLimit) take(e *Event) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.src == nil {
		l.src = map[eventSource]*eventCount{}
	}
	failure := e.Kind == EventAuthFailure || e.Kind == EventRefused
	limit := uint64(eventsPerSource)
	if failure || e.Kind == EventStoreError {
		limit = failuresPerSource
	}
	k := e.source()
	c := l.src[k]
	if c == nil {
		if len(l.src) >= eventSources { // implausibly many sources; the rest share one counter
			k = eventSource{kind: e.Kind}
			if c = l.src[k]; c == nil {
				c = &eventCount{since: e.Time}
				l.src[k] = c
			}
		} else {
			c = &eventCount{since: e.Time}
			l.src[k] = c
		}
	}
	if e.Time.Sub(c.since) >= eventWindow {
		e.Suppressed = c.suppressed
		*c = eventCount{since: e.Time}
	}
	if e.Time.Sub(l.all.since) >= eventWindow {
		l.all = eventCount{since: e.Time}
	}
	if c.told >= limit || failure && l.all.told >= failuresInAll {
		c.suppressed++
		return false
	}
	c.told++
	if failure {
		l.all.told++
	}
	return true
}

// sweep forgets sources whose window has expired and returns summary events for them, at most
// failuresInAll.
func (l *eventLimit) sweep(now time.Time) (out []Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for k, c := range l.src {
		if now.Sub(c.since) < eventWindow {
			continue
		}
		delete(l.src, k)
		if c.suppressed > 0 && len(out) < failuresInAll {
			out = append(out, Event{Time: now, Kind: k.kind, Remote: netip.AddrPortFrom(k.addr, 0), Volume: k.volume,
				Cause: "suppressed", Suppressed: c.suppressed})
		}
	}
	return out
}

// emitEvent counts an event and emits it, subject to the rate limits. It reports whether the event
// was emitted, because suppressed events are not logged either.
func (s *Server) emitEvent(e Event) bool {
	switch t := &s.totals; e.Kind {
	case EventLogin:
		if e.Discovery {
			t.discoveries.Add(1)
		} else {
			t.logins.Add(1)
		}
	case EventLogout:
		t.logouts.Add(1)
	case EventDrop:
		t.drops.Add(1)
	case EventAuthFailure:
		t.authKO.Add(1)
		t.refused.Add(1)
	case EventRefused:
		t.refused.Add(1)
	}
	return s.publishEvent(e)
}

// publishEvent is like emitEvent, but does not count the event.
func (s *Server) publishEvent(e Event) bool {
	e.Time = time.Now()
	if !s.limit.take(&e) {
		return false
	}
	if s.opt.OnEvent != nil {
		s.opt.OnEvent(e)
	}
	return true
}

// emitSuppressed emits the summaries of suppressed events whose window has expired.
func (s *Server) emitSuppressed() {
	for _, e := range s.limit.sweep(time.Now()) {
		if s.opt.OnEvent != nil {
			s.opt.OnEvent(e)
		}
	}
}

func (s *session) event(k EventKind, cause error) Event {
	e := Event{Kind: k, Initiator: s.name, User: s.user, Remote: s.remote, ISID: s.isid, TSIH: s.tsih,
		Discovery: s.tgt == nil}
	if s.tgt != nil {
		e.Target = s.tgt.iqn
	}
	if cause != nil {
		e.Cause = cause.Error()
	}
	return e
}

// emitEnded emits the event for the end of a session, and reports whether to log it.
func (s *session) emitEnded(why error) bool {
	if s.loggedOut.Load() {
		return s.srv.emitEvent(s.event(EventLogout, nil))
	}
	return s.srv.emitEvent(s.event(EventDrop, why))
}

// loginFailed emits the event for a failed login and reports whether to log it. A connection that
// closes before identifying itself causes no event, because port scans and load balancer probes do
// that.
func (c *conn) loginFailed(err error, id *iscsi.LoginIdentity) bool {
	e := Event{Kind: EventRefused, Target: id.TargetName, Initiator: id.InitiatorName, Remote: c.remote, ISID: id.ISID,
		Discovery: id.Discovery, Cause: err.Error()}
	var le *iscsi.LoginError
	switch {
	case errors.As(err, &le) && le.Status.Class() == 1: // redirected, as configured
		return false
	case errors.As(err, &le) && le.Status == iscsi.StatusAuthFailure:
		e.Kind = EventAuthFailure
	}
	return c.srv.emitEvent(e)
}

// storeFailed emits the event for a command that failed in the backing store.
func (t *task) storeFailed(err error) {
	t.c.srv.emitEvent(Event{Kind: EventStoreError, Target: t.s.tgt.iqn, Initiator: t.s.name, LUN: t.ent.num,
		Volume: t.lu.volume, Cause: err.Error()})
}
