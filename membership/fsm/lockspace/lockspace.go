// Package lockspace is sub-machine 5: which nodes share which DLM lockspace, and
// how a change of that goes. Locks themselves are never here.
//
// A change stops the lockspace on every node that has it, and starts it with the new
// members when all of them have said so and no fence is open (SAFETY §5):
//
//	join, leave, a death ──▶ stopping ──every member stopped, every eviction Fenced──▶ started
//	        ▲                                                                             │
//	        └─────────────────────────────── the next change ◀────────────────────────────┘
//
// So no two nodes ever grant locks under different members. When to start follows from
// the state in the same log entry that allows it: nobody has to propose it.
//
// It is pure. dlm/control says what a node has to do about it, dlm/kctl does it in the
// kernel.
package lockspace

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Space is one lockspace.
type Space struct {
	Name string `json:"name"`
	ID   uint32 `json:"id"` // the same on every node; unique among lockspaces
	// Seq is the newest change; numbers are never used twice, also not by another lockspace.
	Seq   uint64 `json:"seq"`
	Index uint64 `json:"index"` // log index of the change
	Why   string `json:"why"`   // "n2 joined"
	// Started is the log index at which its members may start; 0 while they stop.
	Started uint64           `json:"started,omitempty"`
	Nodes   map[string]*Node `json:"nodes"`
	// Gone are former members whose end not every member has taken in.
	Gone []Gone `json:"gone,omitempty"`
	// Replays are the last replays of journals by members, by journal.
	Replays map[int]Replay `json:"replays,omitempty"`
}

// Replay is that a node brought what a dead one had in a journal of gfs2 to its place.
type Replay struct {
	Node string    `json:"node"` // who did it
	At   time.Time `json:"at"`
	Done bool      `json:"done"` // else it failed: the filesystem needs a check
}

// Node is a member of a lockspace.
type Node struct {
	ID          int    `json:"id"` // DLM nodeid: members.Record.Index
	Incarnation uint64 `json:"incarnation"`
	Joined      uint64 `json:"joined"`  // the change that brought it
	Stopped     uint64 `json:"stopped"` // newest change for which it grants nothing; that of its joining counts
	Running     uint64 `json:"running"` // newest change whose members its lock manager has taken in
}

// Gone is a former member.
type Gone struct {
	Node        string `json:"node"`
	ID          int    `json:"id"`
	Incarnation uint64 `json:"incarnation"`
	Seq         uint64 `json:"seq"` // the change that took it out
	Failed      bool   `json:"failed,omitempty"`
}

// State is all of machine 5.
type State struct {
	Last   uint64            `json:"last"`   // number of the last change
	Spaces map[string]*Space `json:"spaces"` // by name; a lockspace without members is gone
}

func newState() *State { return &State{Spaces: map[string]*Space{}} }

// Clone is a deep copy.
func (s *Space) Clone() *Space {
	c := *s
	c.Gone, c.Replays = slices.Clone(s.Gone), maps.Clone(s.Replays)
	c.Nodes = make(map[string]*Node, len(s.Nodes))
	for k, n := range s.Nodes {
		d := *n
		c.Nodes[k] = &d
	}
	return &c
}

// Clone is a deep copy.
func (s *State) Clone() *State {
	c := &State{Last: s.Last, Spaces: make(map[string]*Space, len(s.Spaces))}
	for k, v := range s.Spaces {
		c.Spaces[k] = v.Clone()
	}
	return c
}

// Names are the lockspaces, sorted.
func (s *State) Names() []string { return slices.Sorted(maps.Keys(s.Spaces)) }

// Members are the names of a lockspace's nodes, by DLM nodeid.
func (s *Space) Members() []string {
	return slices.SortedFunc(maps.Keys(s.Nodes), func(a, b string) int { return s.Nodes[a].ID - s.Nodes[b].ID })
}

// LetGo tells whether every member has stopped since the node was taken out. Before that a
// lock manager of Linux that is in its recovery may still ask the node how far it is, and one
// that is asked while it closes its connections waits for minutes with umount.
func (s *Space) LetGo(node string) bool {
	for _, g := range s.Gone {
		if g.Node != node {
			continue
		}
		for _, n := range s.Nodes {
			if n.Stopped < g.Seq {
				return false
			}
		}
	}
	return true
}

// Kind numbers of machine 5. Append only.
const (
	kindJoin uint16 = iota + 1
	kindLeave
	kindStopped
	kindRunning
	kindAgain
	kindReplayed
)

// Member names one incarnation of a node in one lockspace: what every command of this
// machine is about. A command of another incarnation than the admitted one is
// fsm.ErrConflict.
type Member struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	Space       string `json:"space"`
}

// Join adds the node; a lockspace that nobody has is made. Who is a member already
// stays as it is. fsm.ErrConflict while a former incarnation is not taken out
// everywhere: try again. Value: Space.
type Join struct{ Member }

// Leave takes the node out, which has no lock any more. Who is no member: no change.
// Value: nil.
type Leave struct{ Member }

// Stopped says that the node grants nothing before it is told to start change Seq or a
// later one. Value: nil.
type Stopped struct {
	Member
	Seq uint64 `json:"seq"`
}

// Running says that the node's lock manager has taken in the members of change Seq.
// Value: nil.
type Running struct {
	Member
	Seq uint64 `json:"seq"`
}

// Again begins a change without new members, because the node's lock manager stopped by
// itself after it had started Seq. Where Seq is not the newest change, one is under way
// already. Value: nil.
type Again struct {
	Member
	Seq uint64 `json:"seq"`
	Why string `json:"why"`
}

// Replayed tells of a journal's replay, for people. Value: nil.
type Replayed struct {
	Member
	Journal int       `json:"journal"`
	Now     time.Time `json:"now"`
	Done    bool      `json:"done"`
}

// FSMKind implements fsm.Command.
func (Join) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Lockspace, kindJoin, 1 }
func (Leave) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Lockspace, kindLeave, 1 }
func (Stopped) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Lockspace, kindStopped, 1 }
func (Running) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Lockspace, kindRunning, 1 }
func (Again) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Lockspace, kindAgain, 1 }

// FSMKind implements fsm.Command.
func (Replayed) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Lockspace, kindReplayed, 1 }

// MaxName is the length of a lockspace's name in bytes (DLM_LOCKSPACE_LEN).
const MaxName = 64

// Validate implements fsm.Validator.
func (m *Member) Validate() error {
	if m.Node == "" || m.Incarnation == 0 {
		return errors.New("lockspace: node and incarnation are needed")
	}
	return validName(m.Space, MaxName)
}

func validName(name string, most int) error {
	if name == "" || len(name) > most || name[0] == '.' ||
		strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }) {
		return fmt.Errorf("lockspace name %q: 1 to %d printable characters without blanks and '/' are needed", name, most)
	}
	return nil
}

// maxJournal is more than any gfs2 has in use.
const maxJournal = 4096

// Validate implements fsm.Validator.
func (c *Replayed) Validate() error {
	if c.Journal < 0 || c.Journal > maxJournal || c.Now.IsZero() {
		return fmt.Errorf("replay of journal %d of lockspace %s: journal and time are needed", c.Journal, c.Space)
	}
	return c.Member.Validate()
}

// Members is what this machine needs of machine 1, inside the same Apply.
type Members interface {
	// Host is the node number of an active member in its incarnation.
	Host(node string) (index int, incarnation uint64, ok bool)
}

// Fences is what this machine needs of machine 2.
type Fences interface {
	AnyOpen() bool // an eviction without Fenced
}

// Machine is sub-machine 5. It has no lock of its own: fsm.FSM holds one.
type Machine struct {
	s       *State
	members Members
	fences  Fences
}

// New makes the machine with empty state.
func New(m Members, f Fences) *Machine { return &Machine{s: newState(), members: m, fences: f} }

// State is a deep copy; call it inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Lockspace }

// Version implements fsm.Machine.
func (*Machine) Version() uint32 { return 1 }

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindJoin, Name: "lockspace-join", Since: 1, MaxVersion: 1, New: func() any { return new(Join) }},
		{Number: kindLeave, Name: "lockspace-leave", Since: 1, MaxVersion: 1, New: func() any { return new(Leave) }},
		{Number: kindStopped, Name: "lockspace-stopped", Since: 1, MaxVersion: 1, New: func() any { return new(Stopped) }},
		{Number: kindRunning, Name: "lockspace-running", Since: 1, MaxVersion: 1, New: func() any { return new(Running) }},
		{Number: kindAgain, Name: "lockspace-again", Since: 1, MaxVersion: 1, New: func() any { return new(Again) }},
		{Number: kindReplayed, Name: "lockspace-replayed", Since: 1, MaxVersion: 1, New: func() any { return new(Replayed) }},
	}
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	n := newState()
	if version > 0 {
		s, err := fsm.ReadJSON[State](r)
		if err != nil {
			return nil, err
		}
		if s.Spaces == nil {
			return nil, errors.New("spaces is missing")
		}
		for name, sp := range s.Spaces {
			if sp == nil || len(sp.Nodes) == 0 {
				return nil, fmt.Errorf("lockspace %s has no members", name)
			}
		}
		n = s
	}
	return func() { m.s = n }, nil
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *Join:
		return m.join(index, c)
	case *Leave:
		sp, n, err := m.find("leave lockspace", &c.Member)
		if n != nil {
			m.out(index, sp, c.Node, false)
		}
		return nil, err
	case *Stopped:
		sp, n, err := m.find("stop lockspace", &c.Member)
		if n != nil && c.Seq <= sp.Seq && c.Seq > n.Stopped {
			n.Stopped = c.Seq
			m.settle(index, sp)
		}
		return nil, err
	case *Running:
		sp, n, err := m.find("start lockspace", &c.Member)
		if n != nil && c.Seq <= sp.Seq && c.Seq > n.Running {
			n.Running = c.Seq
			sp.prune()
		}
		return nil, err
	case *Again:
		sp, n, err := m.find("restart lockspace", &c.Member)
		if n != nil && c.Seq == sp.Seq && sp.Started != 0 {
			m.change(index, sp, c.Node+" "+c.Why)
		}
		return nil, err
	case *Replayed:
		sp, n, err := m.find("replay a journal of lockspace", &c.Member)
		if n != nil {
			if sp.Replays == nil {
				sp.Replays = map[int]Replay{}
			}
			sp.Replays[c.Journal] = Replay{c.Node, c.Now.UTC(), c.Done}
		}
		return nil, err
	}
	return nil, fmt.Errorf("lockspace: command %T has no handler", cmd)
}

// find gives the lockspace and the node's membership, nil if it has none.
func (m *Machine) find(op string, c *Member) (*Space, *Node, error) {
	_, inc, ok := m.members.Host(c.Node)
	if !ok || inc != c.Incarnation {
		return nil, nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Space, Why: fmt.Sprintf("%s is no member in incarnation %d", c.Node, c.Incarnation)}
	}
	sp := m.s.Spaces[c.Space]
	if sp == nil {
		return nil, nil, nil
	}
	return sp, sp.Nodes[c.Node], nil
}

func (m *Machine) join(index uint64, c *Join) (any, error) {
	const op = "join lockspace"
	sp, n, err := m.find(op, &c.Member)
	if err != nil {
		return nil, err
	}
	if n != nil {
		return *sp.Clone(), nil
	}
	if sp == nil {
		sp = &Space{Name: c.Space, ID: m.newID(c.Space), Nodes: map[string]*Node{}}
		m.s.Spaces[c.Space] = sp
	}
	for _, g := range sp.Gone {
		if g.Node == c.Node && !fault.Off(fault.LockspaceRejoinsLate) {
			return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Space, Why: "not every member has taken in yet that " + c.Node + " was gone"}
		}
	}
	id, inc, _ := m.members.Host(c.Node)
	sp.Nodes[c.Node] = &Node{ID: id, Incarnation: inc, Joined: m.s.Last + 1, Stopped: m.s.Last + 1}
	m.change(index, sp, c.Node+" joined")
	return *sp.Clone(), nil
}

// newID is what dlm_controld gives a lockspace, so that its tools show the same number.
func (m *Machine) newID(name string) uint32 {
	id := crc32.ChecksumIEEE([]byte("dlm:ls:" + name + "\x00"))
	for slices.ContainsFunc(slices.Collect(maps.Values(m.s.Spaces)), func(s *Space) bool { return s.ID == id }) {
		id++
	}
	return id
}

// out takes a node out of a lockspace.
func (m *Machine) out(index uint64, sp *Space, node string, failed bool) {
	n, why := sp.Nodes[node], " left"
	if failed {
		why = " failed"
	}
	delete(sp.Nodes, node)
	if len(sp.Nodes) == 0 {
		delete(m.s.Spaces, sp.Name)
		return
	}
	sp.Gone = append(sp.Gone, Gone{Node: node, ID: n.ID, Incarnation: n.Incarnation, Seq: m.s.Last + 1, Failed: failed})
	m.change(index, sp, node+why)
}

func (m *Machine) change(index uint64, sp *Space, why string) {
	m.s.Last++
	sp.Seq, sp.Index, sp.Started, sp.Why = m.s.Last, index, 0, why
	sp.prune()
	m.settle(index, sp)
}

// settle lets a change start when nothing is in its way.
func (m *Machine) settle(index uint64, sp *Space) {
	if sp.Started != 0 || m.fences.AnyOpen() && !fault.Off(fault.LockspaceWaitsForFence) {
		return
	}
	for _, n := range sp.Nodes {
		if n.Stopped < sp.Seq && !fault.Off(fault.LockspaceStopsFirst) {
			return
		}
	}
	sp.Started = index
}

// prune forgets who is gone everywhere.
func (s *Space) prune() {
	s.Gone = slices.DeleteFunc(s.Gone, func(g Gone) bool {
		for _, n := range s.Nodes {
			// Who joined later never had it as a member.
			if n.Joined <= g.Seq && n.Running < g.Seq {
				return false
			}
		}
		return true
	})
	if len(s.Gone) == 0 {
		s.Gone = nil // one form of nothing, also after a snapshot
	}
}

// NodeChanged implements fsm.NodeWatcher: a node that is lost is in no lockspace any more, and
// when its fence is closed the changes start that waited for it.
func (m *Machine) NodeChanged(index uint64, e fsm.NodeEvent) {
	for _, name := range m.s.Names() {
		sp := m.s.Spaces[name]
		switch {
		case e.What == fsm.NodeLost && sp.Nodes[e.Node] != nil:
			m.out(index, sp, e.Node, true)
		case e.What == fsm.NodeFenced:
			m.settle(index, sp)
		}
	}
}

// RollBack raises the change counter for a new Raft log (machines.Cluster.RollBack), and starts a
// change in every lockspace. The number of a change is the upper half of each fencing token.
func (m *Machine) RollBack(index uint64, raise func(uint64) uint64) {
	m.s.Last = raise(m.s.Last)
	for _, name := range m.s.Names() {
		m.change(index, m.s.Spaces[name], "the Raft log was rolled back")
	}
}

// NodeUse implements fsm.NodeUser.
func (m *Machine) NodeUse(node string, step fsm.NodeStep) (why, next string) {
	if in := m.Of(node); step == fsm.NodeLeaves && len(in) > 0 {
		return fmt.Sprintf("it is in the lockspaces %v", in), "unmount their filesystems, and end what has locks there"
	}
	return "", ""
}

// Of lists the lockspaces of a node.
func (m *Machine) Of(node string) (names []string) {
	for _, name := range m.s.Names() {
		if m.s.Spaces[name].Nodes[node] != nil {
			names = append(names, name)
		}
	}
	return names
}
