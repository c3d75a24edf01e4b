package isns

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// clients is the leader's in-memory state about registered clients. A new leader starts with empty
// state, so every client gets a full registration period again.
type clients struct {
	term        uint64
	notified    *isns.DB            // the database that subscribers were last notified of
	next        *isns.DB            // the database to announce once all nodes have it
	index       uint64              // Raft index that nodes must reach to have next
	lastContact map[string]env.Boot // time of last contact, by entity
	inquiries   map[portalKey]inquiry
	outboxes    map[isns.Listener]*outbox
}

func newClients(term uint64, told *isns.DB) clients {
	return clients{term: term, notified: told, lastContact: map[string]env.Boot{}, inquiries: map[portalKey]inquiry{},
		outboxes: map[isns.Listener]*outbox{}}
}

// portalKey identifies a portal that has requested Entity Status Inquiries (ESIs).
type portalKey struct {
	entity string
	ip     netip.Addr
	port   uint32
}

type inquiry struct {
	next    env.Boot
	silent  int  // consecutive inquiries without a response
	answers bool // the portal has responded before
}

// snapshot is the database at a point in time.
type snapshot struct {
	at env.Boot
	db *isns.DB
}

// replayWindow is how far before its election a new leader starts when it notifies clients of
// changes, because the previous leader may not have sent those notifications. A duplicate
// notification is harmless.
const replayWindow = 30 * time.Second

// recordSnapshots keeps recent versions of the database. It runs on every node, because any node
// may become the next leader.
func (s *server) recordSnapshots(ctx context.Context) {
	for s.Clock.Sleep(ctx, replayWindow/6) == nil {
		if !s.CaughtUp() || !s.settings().On {
			continue
		}
		x := snapshot{s.Clock.Now(), s.database()}
		s.mu.Lock()
		s.mu.past = append(s.mu.past, x)
		for x.at.Sub(s.mu.past[0].at) > replayWindow {
			s.mu.past = s.mu.past[1:]
		}
		s.mu.Unlock()
	}
}

// oldestSnapshot returns the oldest remembered database, or now if there is no recent one.
func (s *server) oldestSnapshot(now *isns.DB) *isns.DB {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.past) > 0 && s.Clock.Now().Sub(s.mu.past[0].at) <= 2*replayWindow {
		return s.mu.past[0].db
	}
	return now
}

const (
	maxMissedInquiries   = 3               // unanswered inquiries before a portal is deregistered
	clientTimeout        = 3 * time.Second // timeout for contacting a client
	maxConcurrentClients = 16              // clients contacted concurrently
)

// maintainClients deregisters unresponsive clients and notifies subscribers of changes.
func (s *server) maintainClients(ctx context.Context) {
	c := &s.clients
	if !s.settings().On {
		*c = clients{}
		return
	}
	db, now := s.database(), s.Clock.Now()
	if t := s.Raft.Term(); t != c.term || c.notified == nil {
		*c = newClients(t, s.oldestSnapshot(db))
	}
	heard := map[string]bool{}
	for _, seen := range s.Table.Leases() {
		w, _ := lease.FeatureReport[nodeReport](seen, reportKey)
		for _, id := range w.Heard {
			heard[id] = true
		}
	}
	for id := range db.Entities {
		if heard[shortKey(id)] {
			c.lastContact[id] = now
		}
	}

	for _, q := range c.sendInquiries(ctx, s.Clock, db) {
		s.drop(ctx, q.Entity, q.IP, q.Port, "a portal did not respond to status inquiries")
	}
	for _, e := range c.expired(now, db) {
		s.drop(ctx, e.ID(), netip.Addr{}, 0, "the registration expired")
	}

	var news []isns.Notice
	if db = s.database(); c.next == nil && db != c.notified {
		at := s.changed()
		c.next, c.index = db, slices.Max(at[:])
	}
	if c.next != nil && s.appliedOnAllNodes(c.index) {
		news, c.notified, c.next = c.next.Notices(c.notified, s.Clock.Wall()), c.next, nil
	}
	for _, l := range c.deliver(ctx, s.Clock, news) {
		s.Log.Info("cannot send change notifications to an iSNS client; discarding them", zap.Stringer("at", l))
	}
}

// appliedOnAllNodes reports whether all nodes that serve iSNS have applied the Raft log up to
// index. A notified client immediately queries any of these nodes, and tgtd would keep using a
// stale response.
func (s *server) appliedOnAllNodes(index uint64) bool {
	for _, seen := range s.Table.Leases() {
		if w, _ := lease.FeatureReport[nodeReport](seen, reportKey); w.Open && seen.Left > 0 && seen.Applied < index {
			return false
		}
	}
	return true
}

// expired returns the entities that have not been in contact for twice their registration period.
// The period is doubled because tgtd refreshes its registration only ten seconds before it expires
// and never registers again. A single lost message would otherwise deregister it permanently.
func (c *clients) expired(now env.Boot, db *isns.DB) (out []*isns.Entity) {
	for id, e := range db.Entities {
		if _, ok := c.lastContact[id]; !ok {
			c.lastContact[id] = now
		}
		lasts := 2 * time.Duration(e.Object.Get(wire.Period).Num()) * time.Second
		if !e.Own() && lasts > 0 && now.Sub(c.lastContact[id]) > lasts {
			out = append(out, e)
		}
	}
	for id := range c.lastContact {
		if db.Entities[id] == nil {
			delete(c.lastContact, id)
		}
	}
	return out
}

func (s *server) drop(ctx context.Context, id string, ip netip.Addr, port uint32, why string) {
	s.changing.Lock()
	defer s.changing.Unlock()
	db := s.database()
	if err := s.commit(ctx, db, db.Drop(id, ip, port)); err != nil {
		if ctx.Err() == nil {
			s.Log.Warn("cannot deregister an iSNS client", connlimit.Text("client", id), zap.Error(err))
		}
		return
	}
	s.Log.Info("iSNS client deregistered", connlimit.Text("client", id),
		zap.Stringer("portal", netip.AddrPortFrom(ip, uint16(port))), zap.String("why", why))
}

// sendInquiries sends the ESIs that are due, and returns those of the portals that have failed to
// respond too often.
func (c *clients) sendInquiries(round context.Context, clock env.Clock, db *isns.DB) (silent []isns.Question) {
	now, all, due := clock.Now(), map[portalKey]bool{}, map[isns.Listener][]isns.Question{}
	for _, q := range db.Questions(clock.Wall()) {
		k := portalKey{q.Entity, q.IP, q.Port}
		x, known := c.inquiries[k]
		all[k] = true
		if !known {
			c.inquiries[k] = inquiry{next: now + env.Boot(q.Every)}
		} else if now >= x.next {
			due[q.To] = append(due[q.To], q)
		}
	}
	maps.DeleteFunc(c.inquiries, func(k portalKey, _ inquiry) bool { return !all[k] })

	var mu sync.Mutex
	forEachClient(round, due, func(l *clientConn, list []isns.Question) {
		for _, q := range list {
			err := l.send(q.Message)
			if round.Err() != nil {
				return // the round was canceled, so the result does not count
			}
			mu.Lock()
			k := portalKey{q.Entity, q.IP, q.Port}
			x := c.inquiries[k]
			x.next = now + env.Boot(q.Every)
			if err == nil {
				x.silent, x.answers = 0, true
				c.lastContact[strings.ToLower(q.Entity)] = now
			} else if x.silent++; x.silent < maxMissedInquiries {
				x.next = now + env.Boot(q.Every/(maxMissedInquiries+1))
			}
			c.inquiries[k] = x
			if x.silent >= maxMissedInquiries && (q.Here || x.answers) {
				delete(c.inquiries, k)
				silent = append(silent, q)
			}
			mu.Unlock()
		}
	})
	return silent
}

// outbox holds the notifications that have not been delivered to a subscriber yet. They are retried
// because some clients query only when notified. tgtd, for example, rejects a host that it has not
// learned about.
type outbox struct {
	messages []*wire.Message
	failed   int
	next     env.Boot // time of the next try
}

const (
	maxQueuedNotifications = 64
	maxDeliveryFailures    = 10              // failures after which the notifications are dropped
	deliveryBackoff        = 5 * time.Second // added to the retry delay for each failure
)

// deliver sends new and previously undelivered notifications to the subscribers. It returns the
// subscribers whose notifications it has given up on.
func (c *clients) deliver(round context.Context, clock env.Clock, news []isns.Notice) (lost []isns.Listener) {
	for _, n := range news {
		m := c.outboxes[n.To]
		if m == nil {
			m = &outbox{}
			c.outboxes[n.To] = m
		}
		m.messages = append(m.messages, n.Message)
		m.messages = m.messages[max(0, len(m.messages)-maxQueuedNotifications):]
	}
	now, due := clock.Now(), map[isns.Listener]*outbox{}
	for to, m := range c.outboxes {
		if now >= m.next {
			due[to] = m
		}
	}
	forEachClient(round, due, func(l *clientConn, m *outbox) {
		for len(m.messages) > 0 {
			if err := l.send(m.messages[0]); err != nil {
				if round.Err() == nil {
					m.failed++
					m.next = now + env.Boot(time.Duration(m.failed)*deliveryBackoff)
				}
				return
			}
			m.messages, m.failed = m.messages[1:], 0
		}
	})
	for to, m := range due {
		if m.failed >= maxDeliveryFailures {
			lost = append(lost, to)
		}
		if len(m.messages) == 0 || m.failed >= maxDeliveryFailures {
			delete(c.outboxes, to)
		}
	}
	return lost
}

// clientConn is a connection to a client that is opened when the first message is sent.
type clientConn struct {
	ctx context.Context
	to  isns.Listener
	c   *isns.Client
	err error
}

// send sends m and waits for the response. An error status counts as a response.
func (l *clientConn) send(m *wire.Message) error {
	if l.c == nil && l.err == nil {
		l.c, l.err = l.to.Dial(l.ctx)
	}
	if l.err == nil {
		_, l.err = l.c.Do(l.ctx, m)
	}
	if errors.As(l.err, new(wire.Status)) {
		l.err = nil
	}
	return l.err
}

// forEachClient calls f for all clients, a limited number at a time, and returns when all calls
// have finished. All messages to a client share one connection, because tgtd confuses two
// connections and hangs.
func forEachClient[T any](ctx context.Context, all map[isns.Listener]T, f func(*clientConn, T)) {
	var wg sync.WaitGroup
	room := make(chan struct{}, maxConcurrentClients)
	for to, x := range all {
		room <- struct{}{}
		wg.Go(func() {
			defer func() { <-room }()
			ctx, cancel := context.WithTimeout(ctx, clientTimeout)
			defer cancel()
			l := &clientConn{ctx: ctx, to: to}
			f(l, x)
			if l.c != nil {
				_ = l.c.Close()
			}
		})
	}
	wg.Wait()
}
