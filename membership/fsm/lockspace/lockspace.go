// Package lockspace is sub-machine 5 of the replicated state machine. It records which nodes share
// each DLM lockspace, and the progress of membership changes. It never stores locks. It also records
// who may write to each GFS2 disk (claims.go), and which filesystems are out of service (failures.go).
//
// A change stops the lockspace on every member. The lockspace starts with the new members when all
// of them have reported the stop and no fence is open (SAFETY §5):
//
//	join, leave, a death ──▶ stopping ──every member stopped, every eviction Fenced──▶ started
//	        ▲                                                                             │
//	        └─────────────────────────────── the next change ◀────────────────────────────┘
//
// This ensures that no two nodes ever grant locks under different memberships. The start is derived
// from the state while applying the log entry that satisfies the last condition, so no node has to
// propose it.
//
// The package is pure. Package dlm/control decides what a node must do in response, and dlm/kctl
// does it in the kernel.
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

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Space is one lockspace.
type Space struct {
	Name string `json:"name"`
	ID   uint32 `json:"id"` // the same on every node; unique among lockspaces
	// Seq is the number of the latest change. Numbers are never reused, even across lockspaces.
	Seq   uint64 `json:"seq"`
	Index uint64 `json:"index"` // Raft log index of the change
	Why   string `json:"why"`   // "n2 joined"
	// Started is the Raft log index from which the members may start, or 0 while they are stopping.
	Started uint64           `json:"started,omitempty"`
	Nodes   map[string]*Node `json:"nodes"`
	// Gone lists the former members whose departure some member has not processed yet.
	Gone []Gone `json:"gone,omitempty"`
	// Replays holds the latest replay of each gfs2 journal, by journal number.
	Replays map[int]Replay `json:"replays,omitempty"`
}

// Replay records that a node replayed the gfs2 journal of a failed node.
type Replay struct {
	Node string    `json:"node"` // the node that replayed the journal
	At   time.Time `json:"at"`
	Done bool      `json:"done"` // if false, the replay failed and the filesystem needs a check
}

// Node is a member of a lockspace.
type Node struct {
	ID          int    `json:"id"` // DLM nodeid: members.Record.Index
	Incarnation uint64 `json:"incarnation"`
	Joined      uint64 `json:"joined"`  // the change in which the node joined
	Stopped     uint64 `json:"stopped"` // latest change for which it has stopped; its join counts
	Running     uint64 `json:"running"` // latest change whose members its lock manager has applied
}

// Gone is a former member.
type Gone struct {
	Node        string `json:"node"`
	ID          int    `json:"id"`
	Incarnation uint64 `json:"incarnation"`
	Seq         uint64 `json:"seq"` // the change that removed the node
	Failed      bool   `json:"failed,omitempty"`
}

// State is the complete state of sub-machine 5.
type State struct {
	Last   uint64            `json:"last"`   // number of the last change
	Spaces map[string]*Space `json:"spaces"` // by name; a lockspace without members is removed
	// Claims and Failures are in the order of their commands.
	Claims   []Claim   `json:"claims,omitempty"`
	Failures []Failure `json:"failures,omitempty"`
}

func newState() *State { return &State{Spaces: map[string]*Space{}} }

// Clone returns a deep copy.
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

// Clone returns a deep copy, except for the WWIDs of disks, which never change.
func (s *State) Clone() *State {
	c := &State{Last: s.Last, Spaces: make(map[string]*Space, len(s.Spaces)),
		Claims: slices.Clone(s.Claims), Failures: slices.Clone(s.Failures)}
	for k, v := range s.Spaces {
		c.Spaces[k] = v.Clone()
	}
	return c
}

// Names returns the sorted names of the lockspaces.
func (s *State) Names() []string { return slices.Sorted(maps.Keys(s.Spaces)) }

// Members returns the names of the lockspace's nodes, sorted by DLM nodeid.
func (s *Space) Members() []string {
	return slices.SortedFunc(maps.Keys(s.Nodes), func(a, b string) int { return s.Nodes[a].ID - s.Nodes[b].ID })
}

// LetGo reports whether every member has stopped the lockspace since the node was removed. Until
// then, a Linux DLM that is in recovery may still query the node's status. If that query arrives
// while the node is closing its connections, umount hangs for minutes.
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

// Command kind numbers of sub-machine 5. The list is append-only.
const (
	kindJoin uint16 = iota + 1
	kindLeave
	kindStopped
	kindRunning
	kindAgain
	kindReplayed
	kindTake
	kindRelease
	kindFail
	kindResume
)

// Member identifies one incarnation of a node in one lockspace, and is the subject of every command
// of this sub-machine. A command for any incarnation other than the admitted one fails with
// fsm.ErrConflict.
type Member struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	Space       string `json:"space"`
}

// Join adds the node to a lockspace, and creates the lockspace if necessary. It has no effect if
// the node is already a member. It fails with fsm.ErrConflict until every member has processed the
// node's previous departure, and the caller should then retry. The result is a Space.
type Join struct{ Member }

// Leave removes the node, which no longer holds any locks, from a lockspace. It has no effect if
// the node is not a member. The result is nil.
type Leave struct{ Member }

// Stopped reports that the node will grant no locks until it is allowed to start change Seq or a
// later one. The result is nil.
type Stopped struct {
	Member
	Seq uint64 `json:"seq"`
}

// Running reports that the node's lock manager has applied the members of change Seq. The result is
// nil.
type Running struct {
	Member
	Seq uint64 `json:"seq"`
}

// Again begins a change with the same members, because the node's lock manager halted on its own
// after it had started Seq. It has no effect if Seq is not the latest change, because another
// change is then already in progress. The result is nil.
type Again struct {
	Member
	Seq uint64 `json:"seq"`
	Why string `json:"why"`
}

// Replayed records a journal replay, for display to operators. The result is nil.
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

// MaxName is the maximum length of a lockspace name in bytes (DLM_LOCKSPACE_LEN).
const MaxName = 64

// Validate implements fsm.Validator.
func (m *Member) Validate() error {
	if m.Node == "" || m.Incarnation == 0 {
		return errors.New("lockspace: node and incarnation are required")
	}
	return validName(m.Space, MaxName)
}

func validName(name string, most int) error {
	if name == "" || len(name) > most || name[0] == '.' ||
		strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }) {
		return fmt.Errorf("invalid lockspace name %q: must be 1 to %d printable ASCII characters without spaces or "+
			"'/', and not start with '.'", name, most)
	}
	return nil
}

// maxJournal is an upper bound on the journal numbers that any gfs2 filesystem uses.
const maxJournal = 4096

// Validate implements fsm.Validator.
func (c *Replayed) Validate() error {
	if c.Journal < 0 || c.Journal > maxJournal || c.Now.IsZero() {
		return fmt.Errorf("replay journal %d of lockspace %s: a valid journal number and a time are required",
			c.Journal, c.Space)
	}
	return c.Member.Validate()
}

// Members is the part of sub-machine 1 (members) that this sub-machine reads during Apply.
type Members interface {
	// Host returns the node number and the incarnation of an active member.
	Host(node string) (index int, incarnation uint64, ok bool)
}

// Fences is the part of sub-machine 2 (fence) that this sub-machine reads.
type Fences interface {
	AnyOpen() bool // reports whether any eviction is still waiting for Fenced
}

// Machine is sub-machine 5. It has no mutex of its own, because fsm.FSM holds one.
type Machine struct {
	s       *State
	members Members
	fences  Fences
}

// New returns a Machine with empty state.
func New(m Members, f Fences) *Machine { return &Machine{s: newState(), members: m, fences: f} }

// State returns a deep copy of the state. It must be called inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Lockspace }

// Version implements fsm.Machine.
func (*Machine) Version() uint32 { return 2 }

// SectionVersion implements fsm.Sectioned. Version 2 adds claims and failures.
func (*Machine) SectionVersion(format uint32) uint32 {
	if format < FormatWithClaims {
		return 1
	}
	return 2
}

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindJoin, Name: "lockspace-join", Since: 1, MaxVersion: 1, New: func() any { return new(Join) }},
		{Number: kindLeave, Name: "lockspace-leave", Since: 1, MaxVersion: 1, New: func() any { return new(Leave) }},
		{Number: kindStopped, Name: "lockspace-stopped", Since: 1, MaxVersion: 1, New: func() any { return new(Stopped) }},
		{Number: kindRunning, Name: "lockspace-running", Since: 1, MaxVersion: 1, New: func() any { return new(Running) }},
		{Number: kindAgain, Name: "lockspace-again", Since: 1, MaxVersion: 1, New: func() any { return new(Again) }},
		{Number: kindReplayed, Name: "lockspace-replayed", Since: 1, MaxVersion: 1, New: func() any { return new(Replayed) }},
		{Number: kindTake, Name: "claim-take", Since: FormatWithClaims, MaxVersion: 1, New: func() any { return new(Take) }},
		{Number: kindRelease, Name: "claim-release", Since: FormatWithClaims, MaxVersion: 1, New: func() any { return new(Release) }},
		{Number: kindFail, Name: "filesystem-fail", Since: FormatWithClaims, MaxVersion: 1, New: func() any { return new(Fail) }},
		{Number: kindResume, Name: "filesystem-resume", Since: FormatWithClaims, MaxVersion: 1, New: func() any { return new(Resume) }},
	}
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		if s.Spaces == nil {
			return errors.New("the spaces field is missing")
		}
		for name, sp := range s.Spaces {
			if sp == nil || len(sp.Nodes) == 0 {
				return fmt.Errorf("lockspace %s has no members", name)
			}
		}
		return nil
	})
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *Join:
		return m.join(index, c)
	case *Leave:
		sp, n, err := m.find("leave lockspace", &c.Member)
		if n != nil {
			m.removeNode(index, sp, c.Node, false)
		}
		return nil, err
	case *Stopped:
		sp, n, err := m.find("stop lockspace", &c.Member)
		if n != nil && c.Seq <= sp.Seq && c.Seq > n.Stopped {
			n.Stopped = c.Seq
			m.startIfReady(index, sp)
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
	case *Take:
		return nil, m.take(c)
	case *Release:
		m.release(c)
		return nil, nil
	case *Fail:
		m.fail(c)
		return nil, nil
	case *Resume:
		return nil, m.resume(c)
	}
	return nil, fmt.Errorf("lockspace: command %T has no handler", cmd)
}

// find returns the lockspace and the node's membership in it. Each is nil if it does not exist.
func (m *Machine) find(op string, c *Member) (*Space, *Node, error) {
	_, inc, ok := m.members.Host(c.Node)
	if !ok || inc != c.Incarnation {
		return nil, nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Space,
			Why: fmt.Sprintf("node %s is not a cluster member with incarnation %d", c.Node, c.Incarnation)}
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
	if err := m.delayUnclaimedJoin(&c.Member); err != nil {
		return nil, err
	}
	if sp == nil {
		sp = &Space{Name: c.Space, ID: m.newID(c.Space), Nodes: map[string]*Node{}}
		m.s.Spaces[c.Space] = sp
	}
	for _, g := range sp.Gone {
		if g.Node == c.Node && !mutation.Off(mutation.LockspaceRejoinsLate) {
			return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Space,
				Why: "some members have not yet processed that " + c.Node + " left or failed"}
		}
	}
	id, inc, _ := m.members.Host(c.Node)
	sp.Nodes[c.Node] = &Node{ID: id, Incarnation: inc, Joined: m.s.Last + 1, Stopped: m.s.Last + 1}
	m.change(index, sp, c.Node+" joined")
	return *sp.Clone(), nil
}

// newID returns the ID that dlm_controld would assign to the lockspace, so that its tools show the
// same number. The ID is incremented if it is already in use.
func (m *Machine) newID(name string) uint32 {
	id := crc32.ChecksumIEEE([]byte("dlm:ls:" + name + "\x00"))
	for slices.ContainsFunc(slices.Collect(maps.Values(m.s.Spaces)), func(s *Space) bool { return s.ID == id }) {
		id++
	}
	return id
}

// removeNode removes a node from a lockspace.
func (m *Machine) removeNode(index uint64, sp *Space, node string, failed bool) {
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
	m.startIfReady(index, sp)
}

// startIfReady starts a change once all members have stopped and no fence is open.
func (m *Machine) startIfReady(index uint64, sp *Space) {
	if sp.Started != 0 || m.fences.AnyOpen() && !mutation.Off(mutation.LockspaceWaitsForFence) {
		return
	}
	for _, n := range sp.Nodes {
		if n.Stopped < sp.Seq && !mutation.Off(mutation.LockspaceStopsFirst) {
			return
		}
	}
	sp.Started = index
}

// prune drops the former members whose departure every member has processed.
func (s *Space) prune() {
	s.Gone = slices.DeleteFunc(s.Gone, func(g Gone) bool {
		for _, n := range s.Nodes {
			// A node that joined later never saw the departed node as a member.
			if n.Joined <= g.Seq && n.Running < g.Seq {
				return false
			}
		}
		return true
	})
	if len(s.Gone) == 0 {
		s.Gone = nil // so that the state is the same after restoring a snapshot
	}
}

// NodeChanged implements fsm.NodeWatcher. It removes a lost node from all lockspaces. When the
// node's fence is closed, it starts the changes that were waiting for the fence, and ends the
// node's claims.
func (m *Machine) NodeChanged(index uint64, e fsm.NodeEvent) {
	m.endClaims(e)
	for _, name := range m.s.Names() {
		sp := m.s.Spaces[name]
		switch {
		case e.What == fsm.NodeLost && sp.Nodes[e.Node] != nil:
			m.removeNode(index, sp, e.Node, true)
		case e.What == fsm.NodeFenced:
			m.startIfReady(index, sp)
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
		return fmt.Sprintf("the node is a member of the lockspaces %v", in),
			"unmount the filesystems of those lockspaces, and stop the processes that hold locks in them"
	}
	return "", ""
}

// Of returns the names of the lockspaces of which node is a member.
func (m *Machine) Of(node string) (names []string) {
	for _, name := range m.s.Names() {
		if m.s.Spaces[name].Nodes[node] != nil {
			names = append(names, name)
		}
	}
	return names
}
