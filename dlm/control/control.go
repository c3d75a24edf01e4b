// Package control reconciles a node's lock manager with the cluster's lockspace membership
// (membership/fsm/lockspace). It stops a lockspace when a change begins, reports the stop, and
// starts the lockspace with the new members when the Raft log allows it. The package decides the
// steps and their order, and a Kernel executes them: dlm/kctl for the Linux DLM, or dlm/manager for
// Blockhouse's own lock manager.
//
// The package is level-triggered. Each Step compares the cluster state with what has been done
// locally, so a skipped state, a lost reply or a process restart does no harm (SAFETY §2).
//
// Package node/worker/locks runs it.
package control

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

// Kernel is a lock manager that an Engine controls. Its methods do not wait for other nodes. An
// operation on a lockspace that no longer exists is not an error.
type Kernel interface {
	// Comms returns the IDs of the nodes whose addresses the lock manager knows.
	Comms() ([]int, error)
	// AddComm registers the address of a node that the lock manager does not know yet.
	AddComm(id int, addr netip.Addr, self bool) error
	// DropComm removes a node's address and closes the connection to the node. A member that is
	// missing at the next Start counts as failed if DropComm was called for it since it joined.
	// Otherwise it counts as having left cleanly.
	//
	// The Linux DLM crashes the host if a lockspace is opened while the local address is unknown,
	// so this node's own address is dropped only in order to change it.
	DropComm(id int) error
	// Members returns the IDs of the nodes that will be the members at the next Start.
	Members(space string) ([]int, error)
	AddMember(space string, id int) error
	DropMember(space string, id int) error
	// Start resumes the lockspace with its current members. After Stop returns, no locks are
	// granted.
	Start(space string, id uint32) error
	Stop(space string) error
	// Status returns the progress of recovery since the last Start.
	Status(space string) (Status, error)
	// Answer unblocks the local caller that is waiting to open or close the lockspace.
	Answer(space string) error
	// Forget discards the remaining state of a lockspace that is being closed.
	Forget(space string) error
}

// Refuser is a Kernel that can make the opening of a lockspace fail. Engine.Refuse needs it.
type Refuser interface {
	// Refuse returns an error to the local caller that is waiting to open the lockspace.
	Refuse(space string) error
}

// Status is the recovery progress of a lock manager.
type Status int

// The states, in order.
const (
	Halted     Status = iota // stopped, or has not read its member list yet
	Recovering               // has applied its member list
	Granting                 // has completed its part of the recovery
)

// patience is how long the first recovery attempt may take before it is restarted.
const patience = time.Minute

// View is the cluster state at one index of the Raft log.
type View struct {
	Now         time.Duration // from a monotonic clock
	Node        string
	Incarnation uint64            // 0 if this node is not a member
	Leased      bool              // the node lease is valid
	Members     map[string]Member // active members only
	Spaces      map[string]*lockspace.Space
	// EvictedLeases has the restart lease of each node that is not an active member. The value is 0
	// if the node had no such lease, or if no process can use the lease any longer.
	EvictedLeases map[Evicted]time.Duration
}

// Evicted identifies an incarnation of a node that is no longer an active member.
type Evicted struct {
	Node        string
	Incarnation uint64
}

// Member is an active member of the cluster.
type Member struct {
	ID          int
	Incarnation uint64
	Addr        netip.Addr
}

func (m *Member) tag() string { return fmt.Sprintf("%d %s", m.Incarnation, m.Addr) }

// hasAddress reports whether tag contains the address of m, regardless of the incarnation.
func (m *Member) hasAddress(tag string) bool {
	_, addr, _ := strings.Cut(tag, " ")
	return addr == m.Addr.String()
}

// Memory is the state that must outlive the process that runs an Engine, because the lock manager
// outlives that process too.
type Memory struct {
	Comms  map[int]string    `json:"comms"` // registered nodes, by ID: "incarnation address"
	Spaces map[string]*Local `json:"spaces"`
}

// Self records that the lock manager already knows this node's address.
func (m *Memory) Self(id int, addr netip.Addr) {
	if m.Comms == nil {
		m.Comms = map[int]string{}
	}
	m.Comms[id] = (&Member{Addr: addr}).tag()
}

// Local is this node's state for one lockspace.
type Local struct {
	Seq     uint64         `json:"seq"`               // latest change that was started, or 0
	Members map[int]uint64 `json:"members,omitempty"` // at the last start: node ID to the change in which it joined
	Joining bool           `json:"joining,omitempty"` // a caller is waiting for the lockspace to open
	Leaving bool           `json:"leaving,omitempty"` // a caller is waiting for the lockspace to close
	Taken   bool           `json:"taken,omitempty"`   // the lock manager has applied the members of Seq
	Over    bool           `json:"over,omitempty"`    // the lock manager has completed its recovery
	Halted  bool           `json:"halted,omitempty"`  // no locks are granted until the next start
	Refused bool           `json:"refused,omitempty"` // the caller that is opening the lockspace gets an error

	since, limit time.Duration // start and timeout of the recovery; 0 in a new process
}

// Kind is the kind of a Wish.
type Kind string

// The kinds, named after the commands of package lockspace.
const (
	Join    Kind = "join"
	Leave   Kind = "leave"
	Stopped Kind = "stopped"
	Running Kind = "running"
	Again   Kind = "again"
)

// Wish is a request to append a command to the Raft log. Each Step returns it again until it is
// committed or has become obsolete.
type Wish struct {
	Kind  Kind
	Space string
	Seq   uint64
	Why   string // reason, for Again
}

// Command returns the Raft command for the request, or nil if its kind is unknown.
func (w *Wish) Command(node string, incarnation uint64) fsm.Command {
	who := lockspace.Member{Node: node, Incarnation: incarnation, Space: w.Space}
	switch w.Kind {
	case Join:
		return lockspace.Join{Member: who}
	case Leave:
		return lockspace.Leave{Member: who}
	case Stopped:
		return lockspace.Stopped{Member: who, Seq: w.Seq}
	case Running:
		return lockspace.Running{Member: who, Seq: w.Seq}
	case Again:
		return lockspace.Again{Member: who, Seq: w.Seq, Why: w.Why}
	}
	return nil
}

// Engine reconciles the lockspaces of one node. It is not safe for concurrent use.
type Engine struct {
	k    Kernel
	save func(Memory) error
	m    Memory
}

// New returns an engine that resumes from m. Use the zero Memory for a lock manager without
// lockspaces. The function save stores the memory. It must not wait for a disk, and does not need
// to, because the lock manager's state does not survive a reboot either.
func New(k Kernel, m Memory, save func(Memory) error) *Engine {
	if m.Comms == nil {
		m.Comms = map[int]string{}
	}
	if m.Spaces == nil {
		m.Spaces = map[string]*Local{}
	}
	return &Engine{k: k, save: save, m: m}
}

// Resume must be called before the first Step by a process that inherits another process's Memory.
// The previous process may have exited between stopping or starting a lockspace and saving that
// fact. If the lock manager is halted, Resume records that, so that all members restart the
// lockspace.
func (e *Engine) Resume() error {
	for name, l := range e.m.Spaces {
		if l.Halted {
			continue
		}
		st, err := e.k.Status(name)
		if err != nil {
			return err
		}
		if st != Halted {
			continue
		}
		if err := e.halt(name, l); err != nil {
			return err
		}
	}
	return nil
}

// Opened records that a caller is waiting for a lockspace to open. It is idempotent.
func (e *Engine) Opened(space string) error {
	// If the lockspace is still marked as leaving, it has in fact closed, and a worker exited
	// between calling Answer and saving that fact. Reset the state, so that this worker does not
	// send the answer for the close to the caller that is now opening it.
	if l := e.m.Spaces[space]; l != nil && !l.Leaving {
		return nil
	}
	e.m.Spaces[space] = &Local{Joining: true, Halted: true}
	return e.save(e.m)
}

// Closed records that a caller is waiting for a lockspace to close. This node has no locks left in
// that lockspace.
func (e *Engine) Closed(space string) error {
	l := e.m.Spaces[space]
	if l == nil {
		return e.k.Answer(space) // this engine never managed the lockspace
	}
	l.Leaving = true
	return e.save(e.m)
}

// Refuse makes the pending opening of a lockspace fail. It has no effect if no caller is waiting for
// that. If this node has become a member meanwhile, it leaves first.
func (e *Engine) Refuse(space string) error {
	l := e.m.Spaces[space]
	if _, can := e.k.(Refuser); !can || l == nil || !l.Joining {
		return nil
	}
	l.Joining, l.Leaving, l.Refused = false, true, true
	return e.save(e.m)
}

// Spaces returns a copy of this node's lockspace states, by name.
func (e *Engine) Spaces() map[string]Local {
	out := make(map[string]Local, len(e.m.Spaces))
	for n, l := range e.m.Spaces {
		out[n] = *l
		c := out[n]
		c.Members = maps.Clone(l.Members)
		out[n] = c
	}
	return out
}

// Step performs the actions that are possible now, and returns the commands that should be proposed
// to the Raft log. If more is true, the lock manager is still working and the caller should call
// Step again soon. After an error, the next Step retries.
func (e *Engine) Step(v View) (wishes []Wish, more bool, err error) {
	// A lock manager cannot open a lockspace before it knows its own address.
	if me, ok := v.Members[v.Node]; ok && len(e.m.Spaces) == 0 && e.m.Comms[me.ID] != me.tag() {
		if err := e.syncComms(v, []string{v.Node}); err != nil {
			return nil, true, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(e.m.Spaces)) {
		w, m, serr := e.step(v, name, e.m.Spaces[name])
		if w.Kind != "" {
			w.Space = name
			wishes = append(wishes, w)
		}
		more = more || m || serr != nil
		if serr != nil {
			err = errors.Join(err, fmt.Errorf("lockspace %s: %w", name, serr))
		}
	}
	return wishes, more, err
}

func (e *Engine) step(v View, name string, l *Local) (w Wish, more bool, err error) {
	sp := v.Spaces[name]
	var me *lockspace.Node
	if sp != nil {
		me = sp.Nodes[v.Node]
	}
	if me != nil && me.Incarnation != v.Incarnation {
		me = nil
	}
	leased := v.Leased && v.Incarnation != 0 || mutation.Off(mutation.LockspaceObeysLease)
	if !leased || l.Leaving || me == nil || sp.Seq != l.Seq {
		if err := e.halt(name, l); err != nil {
			return w, false, err
		}
	}
	switch {
	case !leased:
	case l.Leaving && me != nil:
		w = Wish{Kind: Leave}
	case l.Leaving:
		if sp == nil || sp.LetGo(v.Node) || mutation.Off(mutation.LockspaceClosesLate) {
			err = e.close(name)
		}
	case me == nil && l.Joining:
		w = Wish{Kind: Join}
		if sp != nil {
			err = e.registerNodes(v, sp.Members())
		}
	case me == nil: // evicted: this lock manager's state is no longer valid
	case sp.Seq == l.Seq && l.Halted:
		w = Wish{Kind: Again, Seq: sp.Seq, Why: "paused because it had no lease"}
	case sp.Seq != l.Seq && sp.Started == 0:
		if me.Stopped < sp.Seq {
			w = Wish{Kind: Stopped, Seq: sp.Seq}
			err = e.registerNodes(v, sp.Members())
		}
	case sp.Seq != l.Seq:
		if err = e.start(v, sp, l); err != nil {
			return w, false, err
		}
		return e.watchRecovery(v, sp, me, l)
	default:
		return e.watchRecovery(v, sp, me, l)
	}
	return w, false, err
}

// watchRecovery tracks the recovery of a lockspace that has been started.
func (e *Engine) watchRecovery(v View, sp *lockspace.Space, me *lockspace.Node, l *Local) (w Wish, more bool, err error) {
	if l.Joining {
		if err := e.k.Answer(sp.Name); err != nil {
			return w, false, fmt.Errorf("complete the join in the kernel: %w", err)
		}
		l.Joining = false
		if err := e.save(e.m); err != nil {
			return w, false, err
		}
	}
	if !l.Over {
		st, err := e.k.Status(sp.Name)
		if err != nil {
			return w, true, err
		}
		if taken, over := l.Taken || st != Halted, st == Granting; taken != l.Taken || over {
			l.Taken, l.Over = taken, over
			if err := e.save(e.m); err != nil {
				return w, false, err
			}
		}
	}
	switch {
	case l.Taken && me.Running < sp.Seq:
		w = Wish{Kind: Running, Seq: sp.Seq}
	case !l.Over && l.timedOut(v.Now) && !mutation.Off(mutation.LockspaceHurries):
		w = Wish{Kind: Again, Seq: sp.Seq, Why: fmt.Sprintf("did not complete recovery within %v", l.limit)}
	}
	return w, !l.Taken, nil
}

// timedOut reports whether a recovery has timed out. The Linux DLM waits indefinitely for a reply
// from another node, and grants no locks until one of the two is restarted. A recovery that times
// out is therefore repeated. The timeout doubles each time, because the lockspace may simply be
// large.
func (l *Local) timedOut(now time.Duration) bool {
	if l.limit == 0 {
		l.since, l.limit = now, patience
	}
	return now-l.since >= l.limit
}

func (e *Engine) halt(name string, l *Local) error {
	if l.Halted {
		return nil
	}
	if err := e.k.Stop(name); err != nil {
		return fmt.Errorf("stop: %w", err)
	}
	l.Halted = true
	return e.save(e.m)
}

// start restarts the lockspace with the members of sp. No lock is granted before its final step.
func (e *Engine) start(v View, sp *lockspace.Space, l *Local) error {
	if err := e.syncComms(v, sp.Members()); err != nil {
		return err
	}
	for name := range sp.Nodes {
		if _, ok := v.Members[name]; !ok {
			return fmt.Errorf("lockspace member %s is not a cluster member", name)
		}
	}
	want := make(map[int]uint64, len(sp.Nodes))
	for _, n := range sp.Nodes {
		want[n.ID] = n.Joined
	}
	have, err := e.k.Members(sp.Name)
	if err != nil {
		return err
	}
	for _, id := range have {
		if want[id] != 0 && want[id] == l.Members[id] {
			continue
		}
		if err := e.k.DropMember(sp.Name, id); err != nil {
			return fmt.Errorf("remove node %d: %w", id, err)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(want)) {
		if want[id] == l.Members[id] && slices.Contains(have, id) {
			continue
		}
		if err := e.k.AddMember(sp.Name, id); err != nil {
			return fmt.Errorf("add node %d: %w", id, err)
		}
	}
	limit := patience
	if !l.Over && l.timedOut(v.Now) {
		limit = 2 * l.limit
	}
	l.since, l.limit = v.Now, limit
	l.Seq, l.Members, l.Taken, l.Over, l.Halted = sp.Seq, want, false, false, false
	if err := e.save(e.m); err != nil {
		return err
	}
	if err := e.k.Start(sp.Name, sp.ID); err != nil {
		l.Seq, l.Halted = 0, true // the next Step retries this start
		return errors.Join(fmt.Errorf("start: %w", err), e.save(e.m))
	}
	return nil
}

// syncComms registers the given nodes with the lock manager, and removes the nodes that have been
// evicted since they were registered. The lock manager treats a missing member whose address is
// still registered as having left cleanly, so gfs2 would never replay that member's journal.
func (e *Engine) syncComms(v View, nodes []string) error {
	want := map[int]string{}
	for _, m := range v.Members {
		want[m.ID] = m.tag()
	}
	have, err := e.k.Comms()
	if err != nil {
		return err
	}
	self := v.Members[v.Node]
	for _, id := range have {
		if e.m.Comms[id] != "" && (e.m.Comms[id] == want[id] || mutation.Off(mutation.LockspaceRenewsComms)) {
			continue
		}
		if id == self.ID && self.hasAddress(e.m.Comms[id]) {
			e.m.Comms[id] = want[id]
			if err := e.save(e.m); err != nil {
				return err
			}
			continue
		}
		if err := e.k.DropComm(id); err != nil {
			return fmt.Errorf("remove the address of node %d: %w", id, err)
		}
		delete(e.m.Comms, id)
	}
	return e.registerNodes(v, nodes)
}

// registerNodes registers those of the given nodes that are cluster members with the lock manager.
// This must happen before any member starts the lockspace with them, because Linux rejects
// connections from unknown nodes, and a rejected node retries only after 5 s.
func (e *Engine) registerNodes(v View, nodes []string) error {
	have, err := e.k.Comms()
	if err != nil {
		return err
	}
	met := false
	for _, name := range nodes {
		m, ok := v.Members[name]
		if !ok || slices.Contains(have, m.ID) {
			continue
		}
		if err := e.k.AddComm(m.ID, m.Addr, name == v.Node); err != nil {
			return fmt.Errorf("set the address of node %s: %w", name, err)
		}
		e.m.Comms[m.ID], met = m.tag(), true
	}
	if !met {
		return nil
	}
	return e.save(e.m)
}

// close cleans up a lockspace that this node has left. The other members continue without it.
func (e *Engine) close(name string) error {
	have, err := e.k.Members(name)
	if err != nil {
		return err
	}
	for _, id := range have {
		if err := e.k.DropMember(name, id); err != nil {
			return fmt.Errorf("remove node %d: %w", id, err)
		}
	}
	answer := e.k.Answer
	if r, can := e.k.(Refuser); can && e.m.Spaces[name].Refused {
		answer = r.Refuse
	}
	if err := answer(name); err != nil {
		return fmt.Errorf("complete the leave in the kernel: %w", err)
	}
	delete(e.m.Spaces, name)
	return errors.Join(e.k.Forget(name), e.save(e.m))
}
