// Package manager runs Blockhouse's own lock manager on a node. It connects one dlm/core instance
// per lockspace to the local clients and to the managers on other nodes. It does not use the
// kernel's DLM.
//
// One goroutine runs each lockspace (space.go). Clients connect through a socket (session.go), and
// messages from other nodes arrive over links (link.go). The Raft log records which nodes share a
// lockspace, and Step applies that membership (reconcile.go).
//
// The manager delays the reuse of lost locks. For the duration of Grace, it keeps the locks of a
// client that disconnected without notice, and it does not restart lockspaces after a node failure.
// A client that was notified of a lost lock therefore has time to stop before the lock is granted
// again.
//
// Package node/worker/locks runs the manager in clusterd, and dlm/dlmtest runs it in tests.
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
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Options configures New.
type Options struct {
	Node        string // name of this node
	ID          uint32 // ID by which other managers know this node
	Incarnation uint64 // incarnation in which this node was admitted to the cluster
	// Dir is a directory that does not survive a reboot. The manager saves persistent locks there
	// for its successor process. If Dir is empty, persistent locks are lost when this process
	// exits.
	Dir   string
	Clock env.Clock
	// Dial connects to another node, which passes the connection to its manager's Accept.
	Dial func(ctx context.Context, id uint32) (net.Conn, error)
	// News is called when Step has work to do. It must not block.
	News func()
	// Since is the latest time at which the previous manager can have exited. Zero means now.
	Since env.Boot
	// Lease is how long a node lease can remain valid after its node was evicted, for example by an
	// operator.
	Lease time.Duration
	// Keep is how long the node stays in an unused lockspace, because each join and leave pauses
	// the lockspace on all nodes. Zero means one minute.
	Keep   time.Duration
	Tokens uint64 // see core.Config.Tokens
	Log    *zap.Logger
}

// Manager is the lock manager of a node. Close stops it.
type Manager struct {
	o       Options
	jobFile string // jobFile is "" if the manager has no job locks.
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	end     atomic.Int64 // expiry of the node lease, as an env.Boot
	calm    atomic.Int64 // no lockspace starts before this env.Boot
	quiet   atomic.Int64 // the same for lockspaces that are new on this node; see startGrace
	follow  *reconciler
	asked   pendingQueries
	hears   lastFrameTimes
	// incarnation is the most recently reported incarnation of this node.
	incarnation atomic.Uint64
	leaving     atomic.Bool
	tidied      atomic.Int64 // lockspaces idle since before this env.Boot are left

	// restartLeaseEnd is the env.Boot at which the last restart lease of an evicted node is over.
	restartLeaseEnd atomic.Int64

	mu struct {
		sync.Mutex
		closed   bool
		spaces   map[string]*space
		sessions map[*session]struct{}
		clients  uint32 // number of sessions so far
		links    map[uint32]*link
		sharers  map[string][]uint32 // member IDs of each lockspace, from the Raft log
		names    map[uint32]string   // names of all lockspace members, by ID
		renewed  chan struct{}       // closed when the lease is extended
	}
}

// New returns a manager that has no lease and does not serve clients yet.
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
	m.mu.renewed, m.asked.pending = make(chan struct{}), map[uint64]chan queryResponse{}
	m.follow = newReconciler(m)
	m.startGrace(o.Since)
	m.wg.Go(m.watch)
	return m
}

// Close stops the manager. This node's locks remain held until the other nodes learn that it is
// gone.
func (m *Manager) Close() error {
	m.cancel()
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.disconnectClients()
	m.wg.Wait()
	return nil
}

// Leave starts leaving this node's lockspaces before a shutdown. After Close alone, the other nodes
// would wait until this node is fenced. Clients lose their locks. The node stays in lockspaces in
// which it holds persistent locks. Left reports when leaving is complete.
func (m *Manager) Leave() {
	if m.leaving.Swap(true) {
		return
	}
	for _, s := range m.all() {
		if s.look().locks > 0 {
			m.startGrace(m.o.Clock.Now())
		}
	}
	m.disconnectClients()
	m.notifyChange()
}

// Leaving reports whether Leave has been called.
func (m *Manager) Leaving() bool { return m.leaving.Load() }

// Left reports whether the node has left every lockspace that it can leave. It must be called by
// the goroutine that calls Step.
func (m *Manager) Left() bool {
	for name := range m.follow.engine.Spaces() {
		if s := m.follow.space(name); s == nil || !s.onlyDetachedLocks() {
			return false
		}
	}
	return true
}

// SetLease sets the expiry of the node lease. It never shortens the lease.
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
	return m.o.Clock.Now() < env.Boot(m.end.Load()) || mutation.Off(mutation.LockObeysLease)
}

// awaitLease waits until the node has a valid lease.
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

// watch disconnects all clients when the lease expires, which signals that their locks are lost.
// Clients also detect the expiry on their own.
func (m *Manager) watch() {
	for m.awaitLease(m.ctx) == nil {
		left := env.Boot(m.end.Load()).Sub(m.o.Clock.Now())
		if m.o.Clock.Sleep(m.ctx, max(left, time.Millisecond)) != nil {
			return
		}
		if !m.leased() {
			m.o.Log.Warn("node lease expired; all cluster locks held by clients on this node are lost")
			m.disconnectClients()
		}
	}
}

// disconnectClients closes all client connections.
func (m *Manager) disconnectClients() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for se := range m.mu.sessions {
		_ = se.conn.Close()
	}
	for _, s := range m.mu.spaces {
		s.wake() // so that it halts now
	}
}

// Serve accepts clients on ln until ln is closed.
func (m *Manager) Serve(ln net.Listener) error {
	for {
		c, err := ln.Accept()
		switch {
		case errors.Is(err, net.ErrClosed), err != nil && m.ctx.Err() != nil:
			return nil
		case err != nil: // most likely out of file descriptors
			m.o.Log.Warn("cannot accept a lock client connection", zap.Error(err))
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

// startGrace records that locks were lost at the given time, so that no lockspace starts until
// Grace has passed. After an eviction, clients on the evicted node may use their locks until that
// node's lease expires. The leader waits for the expiry if the lockspace has surviving members. If
// the evicted node was the only member, no record of the lockspace remains, so lockspaces that are
// new on this node also wait for Options.Lease.
func (m *Manager) startGrace(at env.Boot) {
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
			m.notifyChange()
		}
	})
}

func (m *Manager) calmed() bool { return m.o.Clock.Now() >= env.Boot(m.calm.Load()) }

func (m *Manager) quieted() bool {
	return m.o.Clock.Now() >= env.Boot(max(m.quiet.Load(), m.restartLeaseEnd.Load()))
}

func (m *Manager) notifyChange() {
	if m.o.News != nil {
		m.o.News()
	}
}

// start runs f in a goroutine, unless the manager is closed. It reports whether it started f.
func (m *Manager) start(f func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	m.wg.Go(f)
	return true
}

// space returns the named lockspace, or nil if it does not exist on this node.
func (m *Manager) space(name string) *space {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.spaces[name]
}

// sharers returns the IDs of the nodes in a lockspace.
func (m *Manager) sharers(space string) []uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.sharers[space]
}

// nameOf returns the display name of a current or former lockspace member.
func (m *Manager) nameOf(id uint32) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return cmp.Or(m.mu.names[id], "node "+strconv.FormatUint(uint64(id), 10))
}

// all returns this node's lockspaces, sorted by name.
func (m *Manager) all() (out []*space) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.mu.spaces {
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b *space) int { return cmp.Compare(a.name, b.name) })
	return out
}
