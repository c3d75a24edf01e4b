package manager

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

// reconciler reconciles this node's lockspaces with the cluster state. Only the caller of Step
// accesses it.
type reconciler struct {
	m       *Manager
	engine  *control.Engine
	memory  control.Memory    // shared with engine
	members map[string]uint64 // incarnation of each member in the previous view
	leaving map[string]bool   // lockspaces being left, by their name in the Raft log

	// restartLeases has the time until which the jobs of each evicted node may run.
	restartLeases map[control.Evicted]env.Boot
}

func newReconciler(m *Manager) *reconciler {
	f := &reconciler{m: m, restartLeases: map[control.Evicted]env.Boot{}}
	f.reset()
	return f
}

func (f *reconciler) reset() {
	f.memory, f.leaving = control.Memory{Comms: map[int]string{}, Spaces: map[string]*control.Local{}}, map[string]bool{}
	f.engine = control.New(f, f.memory, func(control.Memory) error { return nil })
}

// Step applies the cluster view v, and returns the commands that should be proposed to the Raft
// log, like Engine.Step in dlm/control. If more is true, the caller should call Step again soon.
// Calls must not overlap.
func (m *Manager) Step(v control.View) (wishes []control.Wish, more bool, err error) {
	f := m.follow
	v.Now = time.Duration(m.o.Clock.Now())
	v.Leased = v.Leased && m.leased()
	m.recordSharers(&v)
	if v.Incarnation != 0 {
		f.detectDeparted(&v)
		if err := f.openRequested(&v); err != nil {
			return nil, true, err
		}
	}

	// If a lockspace has halted here although the cluster state shows it as started, all members
	// must restart it.
	if err := f.engine.Resume(); err != nil {
		return nil, true, err
	}
	all, more, err := f.engine.Step(v)
	for _, w := range all {
		switch s := f.space(w.Space); {
		case w.Kind == control.Leave && !m.calmed() && !mutation.Off(mutation.LockLeavesTime):
			continue // clients that lost a lock here are still in their grace period
		case w.Kind == control.Again && s != nil && s.look().broken != "":
			w.Why = s.look().broken
		}
		wishes = append(wishes, w)
	}
	return wishes, more, err
}

// Spaces returns the local state of the lockspaces, by their names in the Raft log. Calls must not
// overlap with Step.
func (m *Manager) Spaces() map[string]control.Local { return m.follow.engine.Spaces() }

// recordSharers records which nodes share each lockspace.
func (m *Manager) recordSharers(v *control.View) {
	all, names := map[string][]uint32{}, map[uint32]string{}
	for name, sp := range v.Spaces {
		short, ours := lockspace.OwnName(name)
		for node, n := range sp.Nodes {
			if ours {
				all[short] = append(all[short], uint32(n.ID))
				names[uint32(n.ID)] = node
			}
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.sharers, m.mu.names = all, names
}

// detectDeparted detects nodes that are no longer members. Their locks count as lost from about
// now.
func (f *reconciler) detectDeparted(v *control.View) {
	if was := f.m.incarnation.Swap(v.Incarnation); was != v.Incarnation && was != 0 {
		// This node was evicted and readmitted.
		f.m.disconnectClients()
		for _, s := range f.m.all() {
			_ = s.call(s.discardLocks)
		}
		f.reset()
		f.m.startGrace(f.m.o.Clock.Now())
	}

	now := map[string]uint64{}
	for name, x := range v.Members {
		now[name] = x.Incarnation
	}
	for name, inc := range f.members {
		if now[name] != inc {
			f.m.startGrace(f.m.o.Clock.Now())
		}
	}
	f.members = now
	f.watchRestartLeases(v)
}

// watchRestartLeases makes new lockspaces wait for the restart leases of evicted nodes (SAFETY
// §5.16). Each lease is counted once, from the first view that has it. The wait ends early only if
// a view reports the lease as 0, because a node that was removed may still run its jobs.
func (f *reconciler) watchRestartLeases(v *control.View) {
	now := f.m.o.Clock.Now()
	for node, lease := range v.EvictedLeases {
		if _, known := f.restartLeases[node]; lease == 0 && known {
			f.restartLeases[node] = 0 // a new control process publishes the lease again
		} else if lease > 0 && !known {
			f.restartLeases[node] = now.Add(lease + local.Grace)
		}
	}
	var last env.Boot
	for node, end := range f.restartLeases {
		if _, listed := v.EvictedLeases[node]; !listed && now >= end {
			delete(f.restartLeases, node)
		}
		last = max(last, end)
	}
	if f.m.restartLeaseEnd.Swap(int64(last)) != int64(last) {
		f.m.wakeAt(max(last, now))
	}
}

// openRequested opens the lockspaces that clients have requested, and closes the unused ones.
func (f *reconciler) openRequested(v *control.View) error {
	known := f.engine.Spaces()
	for name, sp := range v.Spaces {
		n := sp.Nodes[v.Node]
		short, ours := lockspace.OwnName(name)
		if !ours || n == nil || n.Incarnation != v.Incarnation {
			continue
		}
		if _, here := known[name]; here {
			continue
		}
		// The previous process was a member of this lockspace. The locks that it did not save are
		// lost, and all members restart the lockspace without them.
		s, err := f.m.open(short, 0)
		if err == nil {
			err = s.call(func() { s.known = true })
		}
		if err != nil {
			return err
		}
		f.memory.Spaces[name] = &control.Local{Joining: true, Halted: true}
		if sp.Started != 0 {
			f.memory.Spaces[name].Seq = sp.Seq
		}
	}

	known = f.engine.Spaces()
	for _, s := range f.m.all() {
		name := lockspace.Own(s.name)
		_, here := known[name]
		var err error
		switch {
		case !here && s.look().users > 0:
			err = f.engine.Opened(name)
		case !here:
			f.m.discard(s)
		case !f.leaving[name] && s.retire():
			err = f.close(name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *reconciler) close(name string) error {
	f.leaving[name] = true
	return f.engine.Closed(name)
}

// open returns the named lockspace, creates it if necessary, and adds programs to its count of
// clients.
func (m *Manager) open(name string, programs int) (*space, error) {
	if err := lockspace.ValidOwn(name); err != nil {
		return nil, err
	}
	m.mu.Lock()
	s := m.mu.spaces[name]
	if m.mu.closed || programs > 0 && m.leaving.Load() {
		m.mu.Unlock()
		return nil, errClosed
	}
	if s == nil {
		s = newSpace(m, name)
		m.mu.spaces[name] = s
		m.wg.Go(s.run)
	}
	s.use(programs)
	m.mu.Unlock()
	m.notifyChange()
	return s, nil
}

// discard removes a lockspace of which this node is not a member, unless a client wants it.
func (m *Manager) discard(s *space) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.look().users == 0 && m.mu.spaces[s.name] == s {
		delete(m.mu.spaces, s.name)
		close(s.ended)
	}
}

// use adds n to the number of clients that have the lockspace open.
func (s *space) use(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shown.users += n
	s.shown.idle = s.m.o.Clock.Now()
}

// retire closes a lockspace to clients if it has been idle for long enough, or if it is idle and
// the manager is leaving. A client that opens it afterwards waits until the node has finished
// leaving it.
func (s *space) retire() (done bool) {
	idle := func() bool {
		x := s.look()
		return x.users == 0 && x.locks == 0 && (s.m.leaving.Load() || int64(x.idle) <= s.m.tidied.Load() ||
			s.m.o.Clock.Now().Sub(x.idle) >= s.m.o.Keep)
	}
	if !idle() {
		return false
	}
	err := s.call(func() {
		if done = idle() && len(s.claims) == 0; done {
			s.opened = false
		}
	})
	return done && err == nil
}

// tidy makes the node leave the lockspaces that no local client uses, and waits for that. A client
// that has just exited may still appear to be connected, and its locks remain for Grace.
func (m *Manager) tidy(ctx context.Context) error {
	began := m.o.Clock.Now()
	m.tidied.Store(int64(began.Add(2 * local.Grace)))
	for m.notifyChange(); ; {
		if err := m.o.Clock.Sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
		took := m.o.Clock.Now().Sub(began)
		unused := slices.ContainsFunc(m.all(), func(s *space) bool { return s.look().users == 0 })
		if took > 3*local.Grace || !unused && took > 100*time.Millisecond {
			return nil // any remaining lockspaces have persistent locks
		}
	}
}

// onlyDetachedLocks reports whether the lockspace has detached persistent locks and no other locks.
func (s *space) onlyDetachedLocks() (yes bool) {
	_ = s.call(func() {
		yes = len(s.claims) > 0
		for _, c := range s.claims {
			yes = yes && c.owner != "" && c.se == nil
		}
	})
	return yes
}

// The methods below make follow the control.Kernel of its engine. Lockspace membership is stored
// only in the engine's memory.

func (f *reconciler) space(name string) *space {
	short, _ := lockspace.OwnName(name)
	return f.m.space(short)
}

// Comms implements control.Kernel.
func (f *reconciler) Comms() (ids []int, err error) {
	for id := range f.memory.Comms {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids, nil
}

// AddComm implements control.Kernel. It does nothing, because Options.Dial resolves addresses.
func (f *reconciler) AddComm(int, netip.Addr, bool) error { return nil }

// DropComm implements control.Kernel.
func (f *reconciler) DropComm(id int) error {
	f.m.unlink(uint32(id))
	return nil
}

// Members implements control.Kernel.
func (f *reconciler) Members(name string) (ids []int, err error) {
	if l := f.memory.Spaces[name]; l != nil {
		for id := range l.Members {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// AddMember implements control.Kernel.
func (f *reconciler) AddMember(string, int) error { return nil }

// DropMember implements control.Kernel.
func (f *reconciler) DropMember(string, int) error { return nil }

// Start implements control.Kernel. The number of the membership change becomes the generation.
func (f *reconciler) Start(name string, _ uint32) error {
	s, l := f.space(name), f.memory.Spaces[name]
	if s == nil {
		return fmt.Errorf("lockspace %s is not open on this node", name)
	}
	next := &start{gen: l.Seq}
	for id, joined := range l.Members {
		next.members = append(next.members, core.Member{ID: uint32(id), Since: joined})
	}
	return s.call(func() { s.next = next })
}

// Stop implements control.Kernel.
func (f *reconciler) Stop(name string) error {
	s := f.space(name)
	if s == nil {
		return nil
	}
	return s.call(func() {
		s.core.Stop()
		s.halted, s.next = true, nil
	})
}

// Status implements control.Kernel.
func (f *reconciler) Status(name string) (control.Status, error) {
	if s := f.space(name); s != nil {
		return s.look().status, nil
	}
	return control.Halted, nil
}

// Answer implements control.Kernel.
func (f *reconciler) Answer(name string) error {
	if s := f.space(name); s != nil && !f.leaving[name] {
		s.do(s.open)
	}
	return nil
}

// Forget implements control.Kernel.
func (f *reconciler) Forget(name string) error {
	delete(f.leaving, name)
	if s := f.space(name); s != nil {
		return s.call(s.reset)
	}
	return nil
}
