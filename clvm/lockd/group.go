package lockd

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// group is a volume group that is started on this host. A group without a name represents the
// lockspace of the global lock.
type group struct {
	Started
	s      *Server
	space  string
	cancel context.CancelFunc
	ended  chan struct{}
	turn   chan struct{} // mutex for volume lock operations; holds a token while free

	// lent is true if the group is started only for Blockhouse's own commands, and users counts
	// those commands. Both are guarded by the server's mu.
	lent  bool
	users int

	mu      sync.Mutex
	at      *lockspaceConn // nil while the lockspace is being joined
	ready   chan struct{}  // closed when at is set
	volumes map[string]*dlm.Lock
	held    map[*heldLock]struct{} // locks held by commands
	// relying lists the volumes whose lock each running command has requested.
	relying map[*session][]string
	// free holds the owners of locks that were released while the lock manager was unavailable.
	free map[string]bool
}

// Started is the persisted record of a started group.
type Started struct {
	Name string `json:"name"` // empty for the global lockspace
	UUID string `json:"uuid,omitempty"`
	Args string `json:"args,omitempty"`
}

// lockspaceConn is a connection to the lock manager that has joined a group's lockspace.
type lockspaceConn struct {
	client *dlm.Client
	space  *dlm.Space
	// base is the NL lock that marks the group as started on this host. It also preserves the lock
	// value block.
	base *dlm.Lock
}

func (s *Server) newGroup(of Started) *group {
	g := &group{
		Started: of, s: s, space: GlobalSpace, ended: make(chan struct{}), turn: make(chan struct{}, 1),
		ready: make(chan struct{}), volumes: map[string]*dlm.Lock{}, held: map[*heldLock]struct{}{}, free: map[string]bool{},
		relying: map[*session][]string{},
	}
	if of.Name != "" {
		g.space = Space(of.Name)
	}
	g.turn <- struct{}{}
	ctx, cancel := context.WithCancel(s.ctx)
	g.cancel = cancel
	s.wg.Go(func() {
		defer close(g.ended)
		g.run(ctx)
	})
	return g
}

// resource returns the resource name of the group's own lock.
func (g *group) resource() string {
	if g.Name == "" {
		return GlobalLock
	}
	return GroupLock
}

// retryDelay is the delay between attempts to reach the lock manager.
const retryDelay = 200 * time.Millisecond

// run keeps this host joined to the lockspace until ctx is canceled.
func (g *group) run(ctx context.Context) {
	told := false
	for ctx.Err() == nil {
		at, err := g.join(ctx)
		if err != nil {
			if !told && ctx.Err() == nil {
				g.s.o.Log.Warn("cannot join the lockspace of a volume group yet", zap.String("lockspace", g.space),
					zap.Error(err))
				told = true
			}
			select {
			case <-time.After(retryDelay):
			case <-ctx.Done():
			}
			continue
		}
		told = false

		var reapers sync.WaitGroup
		reapers.Go(func() { g.reap(at) })
		select {
		case <-at.client.Lost():
			g.s.o.Log.Warn("lock manager restarted or node lease expired", zap.String("lockspace", g.space))
		case <-ctx.Done():
		}
		g.mu.Lock()
		g.at, g.ready, g.volumes = nil, make(chan struct{}), map[string]*dlm.Lock{}
		g.mu.Unlock()
		_ = at.client.Close()
		reapers.Wait()
	}
}

// join joins the lockspace and takes over the persistent locks of the volumes that are active on
// this host.
func (g *group) join(ctx context.Context) (_ *lockspaceConn, err error) {
	at := &lockspaceConn{}
	if at.client, err = dlm.Open(ctx, g.s.o.DLM); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = at.client.Close()
		}
	}()
	if at.space, err = at.client.Space(ctx, g.space); err != nil {
		return nil, err
	}
	// Expedite bypasses the wait queue, because the waiters may be blocked by a lock that this host
	// has yet to release.
	at.base, err = at.space.Lock(ctx, g.resource(), dlm.NL, dlm.WithValue(), dlm.Flags(core.Expedite),
		dlm.Note(started))
	if err != nil {
		return nil, err
	}

	all, err := at.space.Locks(ctx)
	if err != nil {
		return nil, err
	}
	volumes := map[string]*dlm.Lock{}
	for _, h := range all {
		if h.Node != g.s.o.Node || h.Owner != volumeOwner || h.Held == dlm.None {
			continue
		}
		l, err := at.space.Lock(ctx, h.Resource, h.Held, dlm.Persistent(volumeOwner), dlm.Note(h.Note))
		if err != nil {
			return nil, err
		}
		volumes[h.Resource] = l
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.at, g.volumes = at, volumes
	close(g.ready)
	return at, nil
}

// started is the note, visible to other hosts, on the lock that marks a started group.
const started = "started"

// reap releases the locks of commands that exited while they had no connection to a server.
func (g *group) reap(at *lockspaceConn) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer context.AfterFunc(g.s.ctx, cancel)()
	go func() {
		select {
		case <-at.client.Lost():
			cancel()
		case <-ctx.Done():
		}
	}()

	t := time.NewTicker(retryDelay)
	defer t.Stop()
	for first := true; ; first = false {
		left, err := g.sweep(ctx, at, first)
		if err == nil && left == 0 {
			g.s.stopGlobalIfUnused(g)
			return
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
}

// sweep releases the command locks that are no longer needed. It returns how many locks from
// earlier connections remain.
func (g *group) sweep(ctx context.Context, at *lockspaceConn, tell bool) (left int, err error) {
	all, err := at.space.Locks(ctx)
	if err != nil {
		return 0, err
	}
	for _, h := range all {
		p, ok := parseOwner(h.Owner)
		if !ok || h.Node != g.s.o.Node || h.Held == dlm.None {
			continue
		}
		if h.PID != 0 {
			// The lock manager has not yet noticed that the previous server exited.
			if !g.has(h.Owner) {
				left++
			}
			continue
		}
		g.mu.Lock()
		free := g.free[h.Owner]
		delete(g.free, h.Owner)
		g.mu.Unlock()
		if !free && !p.exited() {
			left++
			if tell {
				g.s.o.Log.Info("LVM2 command is still running with a previously granted lock",
					zap.String("lockspace", g.space), zap.String("command", h.Note))
			}
			continue
		}
		l, err := at.space.Lock(ctx, h.Resource, h.Held, dlm.Persistent(h.Owner), dlm.Note(h.Note))
		if err == nil {
			err = l.Unlock(ctx)
		}
		if err != nil {
			return 0, err
		}
	}
	return left, nil
}

// wait waits for a connection to the lock manager and returns it.
func (g *group) wait(ctx context.Context) (*lockspaceConn, error) {
	for {
		g.mu.Lock()
		at, ready := g.at, g.ready
		g.mu.Unlock()
		if at != nil {
			select {
			case <-at.client.Lost(): // run is about to notice
				ready = nil
			default:
				return at, nil
			}
		}
		select {
		case <-ready:
		case <-time.After(retryDelay):
		case <-g.ended:
			return nil, notStarted
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// waitWithTimeout is like wait, but with a timeout. A command should not fail just because the lock
// manager is restarting, but it must not hang on a host that is not a cluster member.
func (g *group) waitWithTimeout(ctx context.Context) (*lockspaceConn, error) {
	short, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	at, err := g.wait(short)
	if err != nil && ctx.Err() == nil && short.Err() != nil {
		return nil, starting
	}
	return at, err
}

// currentConn returns the connection to the lock manager without waiting, or an error if there is
// none.
func (g *group) currentConn() (*lockspaceConn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.at == nil {
		return nil, starting
	}
	return g.at, nil
}

// work serializes operations on volume locks. The caller has exclusive access until it calls done.
func (g *group) work(ctx context.Context) (done func(), err error) {
	select {
	case <-g.turn:
		return func() { g.turn <- struct{}{} }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (g *group) volume(uuid string) *dlm.Lock {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.volumes[uuid]
}

func (g *group) setVolume(uuid string, l *dlm.Lock) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l == nil {
		delete(g.volumes, uuid)
		return
	}
	g.volumes[uuid] = l
}

// addVolumeUser records that a command requests the lock of a volume. The command may find that the
// host already holds the lock.
func (g *group) addVolumeUser(se *session, uuid string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.relying[se] = append(g.relying[se], uuid)
}

// removeVolumeUser records that a command has exited.
func (g *group) removeVolumeUser(se *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.relying, se)
}

// hasVolumeUsers reports whether a running command has requested the lock of a volume.
func (g *group) hasVolumeUsers(uuid string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, uuids := range g.relying {
		if slices.Contains(uuids, uuid) {
			return true
		}
	}
	return false
}

// active reports whether this host uses volumes of the group, that is, whether it holds their locks
// or they are active in device-mapper. An evicted host holds no locks, and it is readmitted only
// when none of its started groups has an active volume.
func (g *group) active() bool {
	g.mu.Lock()
	n := len(g.volumes)
	g.mu.Unlock()
	if n > 0 || g.Name == "" || g.s.o.Active == nil {
		return n > 0
	}
	names, err := g.s.o.Active(g.Started)
	if err != nil {
		g.s.o.Log.Warn("cannot determine whether a volume group has active logical volumes",
			zap.String("group", g.Name), zap.Error(err))
	}
	return err != nil || len(names) > 0
}

// otherHosts returns the other hosts that have started the group.
func (g *group) otherHosts(ctx context.Context, at *lockspaceConn) (out []string, err error) {
	all, err := at.space.Holders(ctx, g.resource())
	for _, h := range all {
		if h.Node != g.s.o.Node && h.Note == started {
			out = append(out, h.Node)
		}
	}
	return out, err
}

// servedVolumes describes the group's volumes that any host serves as LUNs, or returns "" if there
// are none. Their locks would no longer be visible if the group were renamed or stopped using
// cluster locks.
func (g *group) servedVolumes(ctx context.Context, at *lockspaceConn) (string, error) {
	all, err := at.space.Locks(ctx)
	return holders(slices.DeleteFunc(all, func(h dlm.Holder) bool { return h.Owner != ServedOwner })), err
}

// stop stops the group on this host and releases all of its locks.
func (g *group) stop() {
	g.mu.Lock()
	locks := slices.Collect(maps.Values(g.volumes))
	for h := range g.held {
		locks = append(locks, h.lock)
	}
	if g.at != nil { // closing the client releases it only later, when the next command may already have seen it
		locks = append(locks, g.at.base)
	}
	g.volumes, g.held = map[string]*dlm.Lock{}, map[*heldLock]struct{}{}
	g.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, l := range locks {
		if err := l.Unlock(ctx); err != nil {
			g.s.o.Log.Warn("cannot release a lock of a stopped volume group", zap.String("lockspace", g.space),
				zap.Error(err))
		}
	}
	g.cancel()
	<-g.ended
}

// hold records a lock held by a command. forget removes the record.
func (g *group) hold(h *heldLock) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held[h] = struct{}{}
}

func (g *group) forget(h *heldLock) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.held, h)
}

// has reports whether this server granted the command lock with the given owner.
func (g *group) has(owner string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for h := range g.held {
		if h.owner == owner {
			return true
		}
	}
	return false
}

// describeHolders describes the holders of a lock, which LVM2 does not show to its user.
func (g *group) describeHolders(at *lockspaceConn, resource string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	all, err := at.space.Holders(ctx, resource)
	if err != nil {
		return "unknown: " + err.Error()
	}
	return holders(all)
}
