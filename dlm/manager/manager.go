// Package manager runs our own lock manager on a node: dlm/core for each lockspace, the programs
// that take locks, and the managers of the other nodes. It needs nothing of the kernel.
//
// One goroutine runs a lockspace (space.go). Programs come over a socket (session.go), messages of other
// nodes over links (link.go). Which nodes share a lockspace is in the cluster's log; Step follows that
// (follow.go).
//
// It holds back what was lost: for Grace, locks whose program is gone without a word stay as they are, and
// nothing goes on after a node's death. So whoever was told that a lock is lost ends first.
//
// node/locks runs it, and dlm/dlmtest for tests.
package manager

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// Options of New.
type Options struct {
	Node        string // name of this node
	ID          uint32 // its number, as other managers know it
	Incarnation uint64 // as whom it was admitted to the cluster
	// Dir is a folder that ends with the machine: there the next process finds the persistent locks. They
	// end with this one if it is empty.
	Dir   string
	Clock env.Clock
	// Dial connects with the manager of another node, which gives the connection to its Accept.
	Dial func(ctx context.Context, id uint32) (net.Conn, error)
	// News is called when Step has something to do. It must not wait.
	News func()
	// Since is when the manager before this one can have ended, at the latest. Zero: now.
	Since env.Boot
	// Lease is how long a node lease can run on when its node was evicted, by hand for instance.
	Lease time.Duration
	// Keep is how long a lockspace is kept that nobody uses: to join and to leave it makes every node
	// stop. Zero: a minute.
	Keep   time.Duration
	Tokens uint64 // of dlm/core's Config
	Log    *zap.Logger
}

// Manager is the lock manager of a node. Close ends it.
type Manager struct {
	o       Options
	jobFile string // jobFile is "" if the manager has no job locks.
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	end     atomic.Int64 // of the node lease, an env.Boot
	calm    atomic.Int64 // until then no lockspace starts, an env.Boot
	quiet   atomic.Int64 // and until then none that is new here: see disturb
	follow  *follow
	asked   questions
	hears   hearing
	// incarnation of this node, as it was told last.
	incarnation atomic.Uint64
	leaving     atomic.Bool
	tidied      atomic.Int64 // what nobody has used since is given back, an env.Boot

	// restartLeaseEnd is the env.Boot at which the last restart lease of an evicted node is over.
	restartLeaseEnd atomic.Int64

	mu struct {
		sync.Mutex
		closed   bool
		spaces   map[string]*space
		sessions map[*session]struct{}
		clients  uint32 // sessions so far
		links    map[uint32]*link
		sharers  map[string][]uint32 // nodes of each lockspace of the cluster, as the log has them
		names    map[uint32]string   // of all that share one
		renewed  chan struct{}       // closed when the lease is longer
	}
}

// New makes a manager. It has no lease, and serves nobody yet.
func New(o Options) *Manager {
	if o.Clock == nil {
		o.Clock = env.Real{}
	}
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	if o.Since == 0 {
		o.Since = o.Clock.Now()
	}
	if o.Keep == 0 {
		o.Keep = time.Minute
	}
	m := &Manager{o: o, jobFile: createJobFile(o)}
	m.incarnation.Store(o.Incarnation)
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.mu.spaces, m.mu.sessions, m.mu.links = map[string]*space{}, map[*session]struct{}{}, map[uint32]*link{}
	m.mu.renewed, m.asked.pending = make(chan struct{}), map[uint64]chan answer{}
	m.follow = newFollow(m)
	m.disturb(o.Since)
	m.wg.Go(m.watch)
	return m
}

// Close ends everything. Locks of this node stay until the others know that it is gone.
func (m *Manager) Close() error {
	m.cancel()
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.hangUp()
	m.wg.Wait()
	return nil
}

// Leave gives back the lockspaces of this node, since it ends: with Close alone the others wait until it is
// fenced. Programs lose their locks. Where there are persistent ones nobody may do without the node. Left
// tells when it is done.
func (m *Manager) Leave() {
	if m.leaving.Swap(true) {
		return
	}
	for _, s := range m.all() {
		if s.look().locks > 0 {
			m.disturb(m.o.Clock.Now())
		}
	}
	m.hangUp()
	m.news()
}

// Leaving tells whether Leave was called.
func (m *Manager) Leaving() bool { return m.leaving.Load() }

// Left tells whether nothing is to be given back any more. It is for the caller of Step.
func (m *Manager) Left() bool {
	for name := range m.follow.engine.Spaces() {
		if s := m.follow.space(name); s == nil || !s.kept() {
			return false
		}
	}
	return true
}

// SetLease says until when this node is a member. It never goes back.
func (m *Manager) SetLease(end env.Boot) {
	if int64(end) <= m.end.Load() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.end.Store(int64(end))
	close(m.mu.renewed)
	m.mu.renewed = make(chan struct{})
	for se := range m.mu.sessions {
		se.send(&local.Frame{Type: local.Lease, Number: uint64(end)})
	}
}

func (m *Manager) leased() bool {
	return m.o.Clock.Now() < env.Boot(m.end.Load()) || fault.Off(fault.LockObeysLease)
}

// awaitLease returns when the node has a lease.
func (m *Manager) awaitLease(ctx context.Context) error {
	for {
		m.mu.Lock()
		renewed := m.mu.renewed
		m.mu.Unlock()
		if m.leased() {
			return nil
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// watch tells programs that their locks are lost when the lease ends. They know it by themselves, too.
func (m *Manager) watch() {
	for m.awaitLease(m.ctx) == nil {
		left := env.Boot(m.end.Load()).Sub(m.o.Clock.Now())
		if m.o.Clock.Sleep(m.ctx, max(left, time.Millisecond)) != nil {
			return
		}
		if !m.leased() {
			m.o.Log.Warn("the node lease is over: every cluster lock of this node's programs is lost")
			m.hangUp()
		}
	}
}

// hangUp ends the connections of all programs.
func (m *Manager) hangUp() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for se := range m.mu.sessions {
		_ = se.conn.Close()
	}
	for _, s := range m.mu.spaces {
		s.wake() // it stands still from now on
	}
}

// Serve answers programs on a listener until that is closed.
func (m *Manager) Serve(ln net.Listener) error {
	for {
		c, err := ln.Accept()
		switch {
		case errors.Is(err, net.ErrClosed), err != nil && m.ctx.Err() != nil:
			return nil
		case err != nil: // out of descriptors, most likely
			m.o.Log.Warn("a program that wants cluster locks was not accepted", zap.Error(err))
			if m.o.Clock.Sleep(m.ctx, 100*time.Millisecond) != nil {
				return nil
			}
			continue
		}
		if se := m.newSession(c); se == nil || !m.start(se.serve) {
			_ = c.Close()
		}
	}
}

// disturb is that locks were lost at that time: no lockspace starts before Grace is over. If it was by an
// eviction, programs may have them until the lease of their node ends. Where others share a lockspace that
// lost a member, the leader waits for that; of one that had no other member nobody remembers it.
func (m *Manager) disturb(at env.Boot) {
	calm := at.Add(local.Grace)
	if int64(calm) <= m.calm.Load() {
		return
	}
	quiet := calm.Add(m.o.Lease)
	m.calm.Store(int64(calm))
	m.quiet.Store(int64(quiet))
	m.wakeAt(calm, quiet)
}

// wakeAt wakes all lockspaces at each of the times, which are in ascending order.
func (m *Manager) wakeAt(times ...env.Boot) {
	m.start(func() {
		for _, until := range times {
			if m.o.Clock.Sleep(m.ctx, until.Sub(m.o.Clock.Now())) != nil {
				return
			}
			for _, s := range m.all() {
				s.wake()
			}
			m.news()
		}
	})
}

func (m *Manager) calmed() bool { return m.o.Clock.Now() >= env.Boot(m.calm.Load()) }

func (m *Manager) quieted() bool {
	return m.o.Clock.Now() >= env.Boot(max(m.quiet.Load(), m.restartLeaseEnd.Load()))
}

func (m *Manager) news() {
	if m.o.News != nil {
		m.o.News()
	}
}

// start runs f, unless the manager is closed.
func (m *Manager) start(f func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	m.wg.Go(f)
	return true
}

// space is the lockspace of a name; nil: there is none here.
func (m *Manager) space(name string) *space {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.spaces[name]
}

// sharers are the nodes of a lockspace.
func (m *Manager) sharers(space string) []uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.sharers[space]
}

// nameOf is what people call a node that shares a lockspace, or did.
func (m *Manager) nameOf(id uint32) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return cmp.Or(m.mu.names[id], "node "+strconv.FormatUint(uint64(id), 10))
}

// all are the lockspaces here.
func (m *Manager) all() (out []*space) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.mu.spaces {
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b *space) int { return cmp.Compare(a.name, b.name) })
	return out
}
