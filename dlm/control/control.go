// Package control makes a node's lock manager follow the lockspaces of the cluster
// (membership/fsm/lockspace): stop when a change begins, say so, start with the new
// members when the log allows it. It decides and orders the steps; a Kernel takes them:
// dlm/kctl, that of Linux, later our own lock manager.
//
// Level-triggered: each Step compares what the log says with what was done, so a state
// that was skipped, a lost answer or a restart of the process change nothing (SAFETY §2).
//
// node/locks runs it.
package control

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

// Kernel is a lock manager under our control. Its calls do not wait for other nodes. What
// is asked for of a lockspace that is not there any more is no error.
type Kernel interface {
	// Comms are the ids of the nodes whose address it knows.
	Comms() ([]int, error)
	// AddComm tells where a node is; it was not known before.
	AddComm(id int, addr netip.Addr, self bool) error
	// DropComm forgets a node and ends the connection with it. Who was a member and is none
	// at the next Start has failed if it was dropped since it became one, else it has left.
	//
	// A lock manager of Linux that does not know its own address while somebody opens a
	// lockspace takes the machine down, so this node's own is dropped only to change it.
	DropComm(id int) error
	// Members are the ids that the next Start makes members.
	Members(space string) ([]int, error)
	AddMember(space string, id int) error
	DropMember(space string, id int) error
	// Start goes on with the members as they are now; Stop grants nothing from its return on.
	Start(space string, id uint32) error
	Stop(space string) error
	// Status tells how far it is since the last Start.
	Status(space string) (Status, error)
	// Answer ends the wait of who opens or closes a lockspace here.
	Answer(space string) error
	// Forget ends what is kept of a lockspace that is being closed.
	Forget(space string) error
}

// Status is how far a lock manager is.
type Status int

// The states, in order.
const (
	Halted     Status = iota // it stands still, or has not looked at its members yet
	Recovering               // it has taken its members in
	Granting                 // its part of the recovery is over
)

// patience is how long a first recovery may take before it is made again.
const patience = time.Minute

// View is what the log says, at one index.
type View struct {
	Now         time.Duration // of a clock that never goes back
	Node        string
	Incarnation uint64            // 0: no member
	Leased      bool              // the node lease runs
	Members     map[string]Member // the active ones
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

// at tells whether a tag has the address of m, in whatever incarnation.
func (m *Member) at(tag string) bool {
	_, addr, _ := strings.Cut(tag, " ")
	return addr == m.Addr.String()
}

// Memory is what must outlive the process that runs an Engine, as the lock manager does.
type Memory struct {
	Comms  map[int]string    `json:"comms"` // whom the lock manager knows, by id: "incarnation address"
	Spaces map[string]*Local `json:"spaces"`
}

// Self notes that the lock manager knows already where this node is.
func (m *Memory) Self(id int, addr netip.Addr) {
	if m.Comms == nil {
		m.Comms = map[int]string{}
	}
	m.Comms[id] = (&Member{Addr: addr}).tag()
}

// Local is what was done about a lockspace here.
type Local struct {
	Seq     uint64         `json:"seq"`               // newest change that was started; 0: none
	Members map[int]uint64 `json:"members,omitempty"` // of the last start, by id: the change that brought each
	Joining bool           `json:"joining,omitempty"` // somebody waits for the lockspace to open
	Leaving bool           `json:"leaving,omitempty"` // or to close
	Taken   bool           `json:"taken,omitempty"`   // the lock manager has taken in who the members of Seq are
	Over    bool           `json:"over,omitempty"`    // and has ended its recovery
	Halted  bool           `json:"halted,omitempty"`  // it grants nothing before the next start

	since, limit time.Duration // the recovery's begin, and how long it may take; 0 in a new process
}

// Kind of a Wish.
type Kind string

// The kinds, named as the commands of package lockspace.
const (
	Join    Kind = "join"
	Leave   Kind = "leave"
	Stopped Kind = "stopped"
	Running Kind = "running"
	Again   Kind = "again"
)

// Wish is what a node wants to be in the log. It is repeated by each Step until it is
// there, or has no point any more.
type Wish struct {
	Kind  Kind
	Space string
	Seq   uint64
	Why   string // of Again
}

// Command is what a wish is in the log; nil for a kind that is none.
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

// Engine does it for one node. It is not safe for concurrent use.
type Engine struct {
	k    Kernel
	save func(Memory) error
	m    Memory
}

// New makes an engine that goes on from m, the zero value for a lock manager without
// lockspaces. save keeps the memory; it must not wait for a disk: like the lock manager,
// it ends with the machine.
func New(k Kernel, m Memory, save func(Memory) error) *Engine {
	if m.Comms == nil {
		m.Comms = map[int]string{}
	}
	if m.Spaces == nil {
		m.Spaces = map[string]*Local{}
	}
	return &Engine{k: k, save: save, m: m}
}

// Resume is for a process that goes on from another's memory, before its first Step. The
// other may have ended between a stop or a start and the line about it: where the lock
// manager stands still, everybody starts again.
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

// Opened notes that somebody waits for a lockspace to open. It may be said again.
func (e *Engine) Opened(space string) error {
	// One that was closing has closed, then: a worker has ended between its answer and the
	// line about it, and this one must not answer who opens it now.
	if l := e.m.Spaces[space]; l != nil && !l.Leaving {
		return nil
	}
	e.m.Spaces[space] = &Local{Joining: true, Halted: true}
	return e.save(e.m)
}

// Closed notes that somebody waits for a lockspace to close; nobody here has a lock in it.
func (e *Engine) Closed(space string) error {
	l := e.m.Spaces[space]
	if l == nil {
		return e.k.Answer(space) // it was never ours
	}
	l.Leaving = true
	return e.save(e.m)
}

// Spaces are the lockspaces here, by name.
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

// Step does what can be done now and returns what the log should say. With more, the
// lock manager is at work: look again soon. After an error the next Step tries again.
func (e *Engine) Step(v View) (wishes []Wish, more bool, err error) {
	// A lock manager opens no lockspace before it knows its own address.
	if me, ok := v.Members[v.Node]; ok && len(e.m.Spaces) == 0 && e.m.Comms[me.ID] != me.tag() {
		if err := e.comms(v, []string{v.Node}); err != nil {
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
	leased := v.Leased && v.Incarnation != 0 || fault.Off(fault.LockspaceObeysLease)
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
		if sp == nil || sp.LetGo(v.Node) || fault.Off(fault.LockspaceClosesLate) {
			err = e.close(name)
		}
	case me == nil && l.Joining:
		w = Wish{Kind: Join}
		if sp != nil {
			err = e.meet(v, sp.Members())
		}
	case me == nil: // evicted: nothing of this kernel counts any more
	case sp.Seq == l.Seq && l.Halted:
		w = Wish{Kind: Again, Seq: sp.Seq, Why: "stood still without a lease"}
	case sp.Seq != l.Seq && sp.Started == 0:
		if me.Stopped < sp.Seq {
			w = Wish{Kind: Stopped, Seq: sp.Seq}
			err = e.meet(v, sp.Members())
		}
	case sp.Seq != l.Seq:
		if err = e.start(v, sp, l); err != nil {
			return w, false, err
		}
		return e.watch(v, sp, me, l)
	default:
		return e.watch(v, sp, me, l)
	}
	return w, false, err
}

// watch looks after a lockspace that was started.
func (e *Engine) watch(v View, sp *lockspace.Space, me *lockspace.Node, l *Local) (w Wish, more bool, err error) {
	if l.Joining {
		if err := e.k.Answer(sp.Name); err != nil {
			return w, false, fmt.Errorf("open: %w", err)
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
	case !l.Over && l.late(v.Now) && !fault.Off(fault.LockspaceHurries):
		w = Wish{Kind: Again, Seq: sp.Seq, Why: fmt.Sprintf("did not end its recovery within %v", l.limit)}
	}
	return w, !l.Taken, nil
}

// late tells whether a recovery has had its time. A lock manager of Linux waits for the answer
// of another without an end, and until somebody restarts one of them nobody gets a lock. So
// the change is made again, each time with twice the time: the lockspace may just be large.
func (l *Local) late(now time.Duration) bool {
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

// start goes on with the members of sp. Nothing is granted before its last line.
func (e *Engine) start(v View, sp *lockspace.Space, l *Local) error {
	if err := e.comms(v, sp.Members()); err != nil {
		return err
	}
	for name := range sp.Nodes {
		if _, ok := v.Members[name]; !ok {
			return fmt.Errorf("member %s of the lockspace is no member of the cluster", name)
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
			return fmt.Errorf("take node %d out: %w", id, err)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(want)) {
		if want[id] == l.Members[id] && slices.Contains(have, id) {
			continue
		}
		if err := e.k.AddMember(sp.Name, id); err != nil {
			return fmt.Errorf("take node %d in: %w", id, err)
		}
	}
	limit := patience
	if !l.Over && l.late(v.Now) {
		limit = 2 * l.limit
	}
	l.since, l.limit = v.Now, limit
	l.Seq, l.Members, l.Taken, l.Over, l.Halted = sp.Seq, want, false, false, false
	if err := e.save(e.m); err != nil {
		return err
	}
	if err := e.k.Start(sp.Name, sp.ID); err != nil {
		l.Seq, l.Halted = 0, true // the next Step makes this start
		return errors.Join(fmt.Errorf("start: %w", err), e.save(e.m))
	}
	return nil
}

// comms makes the lock manager know nodes, and forget whoever was evicted since: to it, a
// member that is gone while its address stands has left in peace, and gfs2 would never
// replay its journal.
func (e *Engine) comms(v View, nodes []string) error {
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
		if e.m.Comms[id] != "" && (e.m.Comms[id] == want[id] || fault.Off(fault.LockspaceRenewsComms)) {
			continue
		}
		if id == self.ID && self.at(e.m.Comms[id]) {
			e.m.Comms[id] = want[id]
			if err := e.save(e.m); err != nil {
				return err
			}
			continue
		}
		if err := e.k.DropComm(id); err != nil {
			return fmt.Errorf("forget node %d: %w", id, err)
		}
		delete(e.m.Comms, id)
	}
	return e.meet(v, nodes)
}

// meet makes the lock manager know those of the nodes that are members of the cluster. It
// is done before anybody starts with them: Linux refuses the connection of a stranger, and
// who was refused tries again only after 5 s.
func (e *Engine) meet(v View, nodes []string) error {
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
			return fmt.Errorf("tell where %s is: %w", name, err)
		}
		e.m.Comms[m.ID], met = m.tag(), true
	}
	if !met {
		return nil
	}
	return e.save(e.m)
}

// close ends what was left: the others go on without us.
func (e *Engine) close(name string) error {
	have, err := e.k.Members(name)
	if err != nil {
		return err
	}
	for _, id := range have {
		if err := e.k.DropMember(name, id); err != nil {
			return fmt.Errorf("take node %d out: %w", id, err)
		}
	}
	if err := e.k.Answer(name); err != nil {
		return fmt.Errorf("close: %w", err)
	}
	delete(e.m.Spaces, name)
	return errors.Join(e.k.Forget(name), e.save(e.m))
}
