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

// group is a volume group that is started on this host, or the place of the global lock.
type group struct {
	Started
	s      *Server
	space  string
	cancel context.CancelFunc
	ended  chan struct{}
	turn   chan struct{} // holds one token while nobody works on volumes

	// Under the server's mu: it is started for the commands of Blockhouse alone, and how many they are.
	lent  bool
	users int

	mu      sync.Mutex
	at      *joined       // nil: the lockspace is being joined
	ready   chan struct{} // closed when at is there
	volumes map[string]*dlm.Lock
	held    map[*held]struct{} // locks of commands
	// relying lists the volumes whose lock each running command has requested.
	relying map[*session][]string
	free    map[string]bool // owners of locks that were given back while the lock manager was away
}

// Started is what is kept of a started group.
type Started struct {
	Name string `json:"name"` // empty: none, it is the global lock
	UUID string `json:"uuid,omitempty"`
	Args string `json:"args,omitempty"`
}

// joined is a connection with the lock manager that shares a group's lockspace.
type joined struct {
	client *dlm.Client
	space  *dlm.Space
	base   *dlm.Lock // says that this host has started the group, and keeps the value block
}

func (s *Server) newGroup(of Started) *group {
	g := &group{
		Started: of, s: s, space: GlobalSpace, ended: make(chan struct{}), turn: make(chan struct{}, 1),
		ready: make(chan struct{}), volumes: map[string]*dlm.Lock{}, held: map[*held]struct{}{}, free: map[string]bool{},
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

// resource is what the group's own lock is on.
func (g *group) resource() string {
	if g.Name == "" {
		return GlobalLock
	}
	return GroupLock
}

// again is how long to wait before another try to reach the lock manager.
const again = 200 * time.Millisecond

// run has this host share the lockspace until ctx ends.
func (g *group) run(ctx context.Context) {
	told := false
	for ctx.Err() == nil {
		at, err := g.join(ctx)
		if err != nil {
			if !told && ctx.Err() == nil {
				g.s.o.Log.Warn("a volume group has no locks yet", zap.String("lockspace", g.space), zap.Error(err))
				told = true
			}
			select {
			case <-time.After(again):
			case <-ctx.Done():
			}
			continue
		}
		told = false

		var reapers sync.WaitGroup
		reapers.Go(func() { g.reap(at) })
		select {
		case <-at.client.Lost():
			g.s.o.Log.Warn("the lock manager was replaced, or this node lost its lease", zap.String("lockspace", g.space))
		case <-ctx.Done():
		}
		g.mu.Lock()
		g.at, g.ready, g.volumes = nil, make(chan struct{}), map[string]*dlm.Lock{}
		g.mu.Unlock()
		_ = at.client.Close()
		reapers.Wait()
	}
}

// join shares the lockspace, and takes the volumes over that are active here.
func (g *group) join(ctx context.Context) (_ *joined, err error) {
	at := &joined{}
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
	// Not behind those who wait: that may be for a lock which this host is to give back.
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

// started is what others see of the lock that marks a started group.
const started = "started"

// reap gives back the locks of commands that have ended while nobody heard them.
func (g *group) reap(at *joined) {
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

	t := time.NewTicker(again)
	defer t.Stop()
	for first := true; ; first = false {
		left, err := g.sweep(ctx, at, first)
		if err == nil && left == 0 {
			g.s.swept(g)
			return
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
}

// sweep gives back what nobody needs any more, and counts what is left of connections before this one.
func (g *group) sweep(ctx context.Context, at *joined, tell bool) (left int, err error) {
	all, err := at.space.Locks(ctx)
	if err != nil {
		return 0, err
	}
	for _, h := range all {
		p, ok := ownedBy(h.Owner)
		if !ok || h.Node != g.s.o.Node || h.Held == dlm.None {
			continue
		}
		if h.PID != 0 {
			if !g.has(h.Owner) { // the lock manager has not noticed yet that the server before has ended
				left++
			}
			continue
		}
		g.mu.Lock()
		free := g.free[h.Owner]
		delete(g.free, h.Owner)
		g.mu.Unlock()
		if !free && !p.gone() {
			left++
			if tell {
				g.s.o.Log.Info("a command goes on under a lock that it got before", zap.String("lockspace", g.space), zap.String("command", h.Note))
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

// wait returns the connection with the lock manager, once there is one.
func (g *group) wait(ctx context.Context) (*joined, error) {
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
		case <-time.After(again):
		case <-g.ended:
			return nil, notStarted
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// soon is wait for a command, which shall not fail because the lock manager is being replaced, nor hang on a host
// that is no member.
func (g *group) soon(ctx context.Context) (*joined, error) {
	short, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	at, err := g.wait(short)
	if err != nil && ctx.Err() == nil && short.Err() != nil {
		return nil, starting
	}
	return at, err
}

// now returns it if it is there.
func (g *group) now() (*joined, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.at == nil {
		return nil, starting
	}
	return g.at, nil
}

// work has one caller at a time deal with volumes, until done is called.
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

// rely notes that a command requests the lock of a volume. The command may find that the host has the lock already.
func (g *group) rely(se *session, uuid string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.relying[se] = append(g.relying[se], uuid)
}

// stopRelying notes that a command has ended.
func (g *group) stopRelying(se *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.relying, se)
}

// reliedOn reports whether a running command has requested the lock of a volume.
func (g *group) reliedOn(uuid string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, uuids := range g.relying {
		if slices.Contains(uuids, uuid) {
			return true
		}
	}
	return false
}

// active tells whether this host uses volumes: it has their locks, or device-mapper has them. One that was evicted has
// no locks, and is let in again when none of the started groups has an active volume.
func (g *group) active() bool {
	g.mu.Lock()
	n := len(g.volumes)
	g.mu.Unlock()
	if n > 0 || g.Name == "" || g.s.o.Active == nil {
		return n > 0
	}
	names, err := g.s.o.Active(g.Started)
	if err != nil {
		g.s.o.Log.Warn("nobody knows whether volumes of a group are active", zap.String("group", g.Name), zap.Error(err))
	}
	return err != nil || len(names) > 0
}

// others are the hosts beside this one that have started the group.
func (g *group) others(ctx context.Context, at *joined) (out []string, err error) {
	all, err := at.space.Holders(ctx, g.resource())
	for _, h := range all {
		if h.Node != g.s.o.Node && h.Note == started {
			out = append(out, h.Node)
		}
	}
	return out, err
}

// served says which volumes are LUNs, on any host; empty: none is. Under another name, or without cluster locks, nobody
// would see that.
func (g *group) served(ctx context.Context, at *joined) (string, error) {
	all, err := at.space.Locks(ctx)
	return holders(slices.DeleteFunc(all, func(h dlm.Holder) bool { return h.Owner != ServedOwner })), err
}

// stop ends the group on this host, and gives back everything.
func (g *group) stop() {
	g.mu.Lock()
	locks := slices.Collect(maps.Values(g.volumes))
	for h := range g.held {
		locks = append(locks, h.lock)
	}
	g.volumes, g.held = map[string]*dlm.Lock{}, map[*held]struct{}{}
	g.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, l := range locks {
		if err := l.Unlock(ctx); err != nil {
			g.s.o.Log.Warn("a lock of a stopped group stays", zap.String("lockspace", g.space), zap.Error(err))
		}
	}
	g.cancel()
	<-g.ended
}

// hold notes the lock of a command, and forget that it was given back.
func (g *group) hold(h *held) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held[h] = struct{}{}
}

func (g *group) forget(h *held) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.held, h)
}

// has tells whether a lock of a command was given by this server.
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

// blockers says who has a lock, or waits for it before others: what LVM2 does not tell its user.
func (g *group) blockers(at *joined, resource string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	all, err := at.space.Holders(ctx, resource)
	if err != nil {
		return "unknown: " + err.Error()
	}
	return holders(all)
}
