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

	"github.com/blockhouse-san/blockhouse/internal/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// clients is the leader's in-memory state about registered clients. A new leader starts with empty
// state, so every client gets a full registration period again.
type clients struct {
	term  uint64
	told  *isns.DB            // the database that subscribers were last notified of
	next  *isns.DB            // the database to announce once all nodes have it
	index uint64              // Raft index that nodes must reach to have next
	heard map[string]env.Boot // time of last contact, by entity
	asked map[asked]question
	mail  map[isns.Listener]*mail
}

func newClients(term uint64, told *isns.DB) clients {
	return clients{term: term, told: told, heard: map[string]env.Boot{}, asked: map[asked]question{},
		mail: map[isns.Listener]*mail{}}
}

// asked identifies a portal that has requested Entity Status Inquiries (ESIs).
type asked struct {
	entity string
	ip     netip.Addr
	port   uint32
}

type question struct {
	next    env.Boot
	silent  int  // consecutive inquiries without a response
	answers bool // the portal has responded before
}

// moment is the database at a point in time.
type moment struct {
	at env.Boot
	db *isns.DB
}

// ago is how far before its election a new leader starts when it notifies clients of changes,
// because the previous leader may not have sent those notifications. A duplicate notification is
// harmless.
const ago = 30 * time.Second

// remember keeps recent versions of the database. It runs on every node, because any node may
// become the next leader.
func (s *server) remember(ctx context.Context) {
	for s.Clock.Sleep(ctx, ago/6) == nil {
		if !s.CaughtUp() || !s.settings().On {
			continue
		}
		x := moment{s.Clock.Now(), s.picture()}
		s.mu.Lock()
		s.mu.past = append(s.mu.past, x)
		for x.at.Sub(s.mu.past[0].at) > ago {
			s.mu.past = s.mu.past[1:]
		}
		s.mu.Unlock()
	}
}

// before returns the oldest remembered database, or now if there is no recent one.
func (s *server) before(now *isns.DB) *isns.DB {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.past) > 0 && s.Clock.Now().Sub(s.mu.past[0].at) <= 2*ago {
		return s.mu.past[0].db
	}
	return now
}

const (
	tries    = 3               // unanswered inquiries before a portal is deregistered
	answerIn = 3 * time.Second // timeout for contacting a client
	atATime  = 16              // clients contacted concurrently
)

// tend deregisters unresponsive clients and notifies subscribers of changes.
func (s *server) tend(ctx context.Context) {
	c := &s.clients
	if !s.settings().On {
		*c = clients{}
		return
	}
	db, now := s.picture(), s.Clock.Now()
	if t := s.Raft.Term(); t != c.term || c.told == nil {
		*c = newClients(t, s.before(db))
	}
	heard := map[string]bool{}
	for _, seen := range s.Table.Leases() {
		w, _ := lease.Said[word](seen, noun)
		for _, id := range w.Heard {
			heard[id] = true
		}
	}
	for id := range db.Entities {
		if heard[short(id)] {
			c.heard[id] = now
		}
	}

	for _, q := range c.ask(ctx, s.Clock, db) {
		s.drop(ctx, q.Entity, q.IP, q.Port, "a portal does not answer")
	}
	for _, e := range c.expired(now, db) {
		s.drop(ctx, e.ID(), netip.Addr{}, 0, "nothing was heard of it")
	}

	var news []isns.Notice
	if db = s.picture(); c.next == nil && db != c.told {
		at := s.changed()
		c.next, c.index = db, slices.Max(at[:])
	}
	if c.next != nil && s.everywhere(c.index) {
		news, c.told, c.next = c.next.Notices(c.told, s.Clock.Wall()), c.next, nil
	}
	for _, l := range c.deliver(ctx, s.Clock, news) {
		s.Log.Info("a client of the name service cannot be told of changes", zap.Stringer("at", l))
	}
}

// everywhere reports whether all nodes that serve iSNS have applied the Raft log up to index. A
// notified client immediately queries any of these nodes, and tgtd would keep using a stale
// response.
func (s *server) everywhere(index uint64) bool {
	for _, seen := range s.Table.Leases() {
		if w, _ := lease.Said[word](seen, noun); w.Open && seen.Left > 0 && seen.Applied < index {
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
		if _, ok := c.heard[id]; !ok {
			c.heard[id] = now
		}
		lasts := 2 * time.Duration(e.Object.Get(wire.Period).Num()) * time.Second
		if !e.Own() && lasts > 0 && now.Sub(c.heard[id]) > lasts {
			out = append(out, e)
		}
	}
	for id := range c.heard {
		if db.Entities[id] == nil {
			delete(c.heard, id)
		}
	}
	return out
}

func (s *server) drop(ctx context.Context, id string, ip netip.Addr, port uint32, why string) {
	s.changing.Lock()
	defer s.changing.Unlock()
	db := s.picture()
	if err := s.keep(ctx, db, db.Drop(id, ip, port)); err != nil {
		if ctx.Err() == nil {
			s.Log.Warn("cannot take a client out of the name service", connlimit.Text("client", id), zap.Error(err))
		}
		return
	}
	s.Log.Info("a client is out of the name service", connlimit.Text("client", id), zap.Stringer("portal", netip.AddrPortFrom(ip, uint16(port))), zap.String("why", why))
}

// ask sends the ESIs that are due, and returns those of the portals that have failed to respond too
// often.
func (c *clients) ask(round context.Context, clock env.Clock, db *isns.DB) (silent []isns.Question) {
	now, all, due := clock.Now(), map[asked]bool{}, map[isns.Listener][]isns.Question{}
	for _, q := range db.Questions(clock.Wall()) {
		k := asked{q.Entity, q.IP, q.Port}
		x, known := c.asked[k]
		if all[k] = true; !known {
			c.asked[k] = question{next: now + env.Boot(q.Every)}
		} else if now >= x.next {
			due[q.To] = append(due[q.To], q)
		}
	}
	maps.DeleteFunc(c.asked, func(k asked, _ question) bool { return !all[k] })

	var mu sync.Mutex
	each(round, due, func(l *line, list []isns.Question) {
		for _, q := range list {
			err := l.say(q.Message)
			if round.Err() != nil {
				return // the round was canceled, so the result does not count
			}
			mu.Lock()
			k := asked{q.Entity, q.IP, q.Port}
			x := c.asked[k]
			x.next = now + env.Boot(q.Every)
			if err == nil {
				x.silent, x.answers = 0, true
				c.heard[strings.ToLower(q.Entity)] = now
			} else if x.silent++; x.silent < tries {
				x.next = now + env.Boot(q.Every/(tries+1))
			}
			if c.asked[k] = x; x.silent >= tries && (q.Here || x.answers) {
				delete(c.asked, k)
				silent = append(silent, q)
			}
			mu.Unlock()
		}
	})
	return silent
}

// mail holds the notifications that have not been delivered to a subscriber yet. They are retried
// because some clients query only when notified. tgtd, for example, rejects a host that it has not
// learned about.
type mail struct {
	letters []*wire.Message
	failed  int
	next    env.Boot // time of the next try
}

const (
	maxLetters  = 64
	mostFailed  = 10              // failures after which the notifications are dropped
	afterFailed = 5 * time.Second // added to the retry delay for each failure
)

// deliver sends new and previously undelivered notifications to the subscribers. It returns the
// subscribers whose notifications it has given up on.
func (c *clients) deliver(round context.Context, clock env.Clock, news []isns.Notice) (lost []isns.Listener) {
	for _, n := range news {
		m := c.mail[n.To]
		if m == nil {
			m = &mail{}
			c.mail[n.To] = m
		}
		m.letters = append(m.letters, n.Message)
		m.letters = m.letters[max(0, len(m.letters)-maxLetters):]
	}
	now, due := clock.Now(), map[isns.Listener]*mail{}
	for to, m := range c.mail {
		if now >= m.next {
			due[to] = m
		}
	}
	each(round, due, func(l *line, m *mail) {
		for len(m.letters) > 0 {
			if err := l.say(m.letters[0]); err != nil {
				if round.Err() == nil {
					m.failed++
					m.next = now + env.Boot(time.Duration(m.failed)*afterFailed)
				}
				return
			}
			m.letters, m.failed = m.letters[1:], 0
		}
	})
	for to, m := range due {
		if m.failed >= mostFailed {
			lost = append(lost, to)
		}
		if len(m.letters) == 0 || m.failed >= mostFailed {
			delete(c.mail, to)
		}
	}
	return lost
}

// line is a connection to a client that is opened when the first message is sent.
type line struct {
	ctx context.Context
	to  isns.Listener
	c   *isns.Client
	err error
}

// say sends m and waits for the response. An error status counts as a response.
func (l *line) say(m *wire.Message) error {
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

// each calls f for all clients, a limited number at a time, and returns when all calls have
// finished. All messages to a client share one connection, because tgtd confuses two connections
// and hangs.
func each[T any](ctx context.Context, all map[isns.Listener]T, f func(*line, T)) {
	var wg sync.WaitGroup
	room := make(chan struct{}, atATime)
	for to, x := range all {
		room <- struct{}{}
		wg.Go(func() {
			defer func() { <-room }()
			ctx, cancel := context.WithTimeout(ctx, answerIn)
			defer cancel()
			l := &line{ctx: ctx, to: to}
			f(l, x)
			if l.c != nil {
				_ = l.c.Close()
			}
		})
	}
	wg.Wait()
}
