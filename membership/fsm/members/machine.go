package members

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Victim describes an evicted node to the fencing state machine.
type Victim struct {
	Node        string
	Incarnation uint64
	BootID      string
	Epoch       uint64 // epoch of the eviction
	Reason, By  string
	At          time.Time
}

// Fences is the part of sub-machine 2 that this machine calls within the same Apply.
type Fences interface {
	Open(index uint64, v Victim) // opens a fence for v; never fails
	// open fence and running attempts, which block admission
	Pending(node string) (open bool, attempts int)
	HeldBy(node string) string                                                // requester of the hold on node, or ""
	Admitted(index uint64, node string, inc uint64, at time.Time, why string) // only adds a history record
	Removed(node string)                                                      // node was removed from the cluster
}

// Machine is sub-machine 1. It has no lock of its own, because fsm.FSM holds one.
type Machine struct {
	s      *State
	fences Fences
	config Settings
	others *neighbors
}

// neighbors holds the neighboring state machines, grouped by the interfaces that they implement.
type neighbors struct {
	watchers []fsm.NodeWatcher
	users    []fsm.NodeUser
	secrets  []Secrets
}

// Settings is the part of sub-machine 8 that this machine uses.
type Settings interface {
	Format() uint32 // active cluster format
}

// New returns a machine with empty state. Call Connect before the first Apply.
func New(f Fences) *Machine { return &Machine{s: newState(), fences: f, others: &neighbors{}} }

// Connect links m to its neighboring state machines. Each fsm.NodeWatcher is notified of node
// events. Each fsm.NodeUser is consulted before a node leaves or is removed. Each implementation of
// Secrets has its secrets resealed when the cluster's keys are rotated.
func (m *Machine) Connect(c Settings, neighbours ...any) {
	m.config = c
	for _, n := range neighbours {
		if w, ok := n.(fsm.NodeWatcher); ok {
			m.others.watchers = append(m.others.watchers, w)
		}
		if u, ok := n.(fsm.NodeUser); ok {
			m.others.users = append(m.others.users, u)
		}
		if s, ok := n.(Secrets); ok {
			m.others.secrets = append(m.others.secrets, s)
		}
	}
}

func (m *Machine) notify(index uint64, e fsm.NodeEvent) {
	for _, w := range m.others.watchers {
		w.NodeChanged(index, e)
	}
}

// checkUnused returns an error if another state machine still uses the node and refuses the step.
func (m *Machine) checkUnused(op, node string, step fsm.NodeStep) error {
	for _, u := range m.others.users {
		if why, next := u.NodeUse(node, step); why != "" {
			return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: node, Why: why, Next: next}
		}
	}
	return nil
}

// CheckLeave returns the error with which Leave would be refused because the node is still in use.
// Call it inside fsm.FSM.View.
func (m *Machine) CheckLeave(node string) error { return m.checkUnused("leave", node, fsm.NodeLeaves) }

// State returns a deep copy of the state. Call it inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// Get returns a copy of one member's record. Call it inside fsm.FSM.View.
func (m *Machine) Get(node string) (Record, bool) {
	r := m.s.Members[node]
	if r == nil {
		return Record{}, false
	}
	return r.Clone(), true
}

// Tombstone returns a copy of a removed member's tombstone. Call it inside fsm.FSM.View.
func (m *Machine) Tombstone(node string) (Tombstone, bool) {
	t := m.s.Removed[node]
	if t == nil {
		return Tombstone{}, false
	}
	return *t, true
}

// Cluster returns the cluster's name, UUID, epoch and view. Call it inside fsm.FSM.View.
func (m *Machine) Cluster() (name, uuid string, epoch, view uint64) {
	return m.s.Name, m.s.UUID, m.s.Epoch, m.s.View
}

// Formats returns the lowest cluster format that any of the nodes reported, or 1 if none is known.
// A removed node may still be a voter for a moment. It counts as supporting the active format.
func (m *Machine) Formats(nodes []string) uint32 {
	low := uint32(0)
	for _, n := range nodes {
		f := uint32(1)
		if r := m.s.Members[n]; r != nil {
			f = r.Format
		} else if m.s.Removed[n] != nil {
			f = m.config.Format()
		}
		if low == 0 || f < low {
			low = f
		}
	}
	return max(low, 1)
}

// Format returns the active cluster format, for state machines whose rules depend on it.
func (m *Machine) Format() uint32 { return m.config.Format() }

// LowestFormat returns the lowest cluster format of any member record, and that member's name.
func (m *Machine) LowestFormat() (node string, format uint32) {
	for _, r := range m.s.List() {
		if format == 0 || r.Format < format {
			node, format = r.Name, r.Format
		}
	}
	return node, max(format, 1)
}

// NodeFenced is called by sub-machine 2 when it records Fenced. dead reports that the evidence
// proves that no process of that incarnation is still running.
func (m *Machine) NodeFenced(index uint64, node string, inc uint64, dead bool) {
	e := fsm.NodeEvent{What: fsm.NodeFenced, Node: node, Incarnation: inc, Dead: dead}
	if r := m.s.Members[node]; r != nil && r.Status == Evicted && r.Incarnation == inc {
		r.Status = Fenced
		r.Changed = index
		r.InitiatorsReleased = dead && len(r.RevokedInitiators) > 0
		e.Initiators = r.Revoked()
	}
	m.notify(index, e)
}

// Host returns the node number and the incarnation of an active member.
func (m *Machine) Host(node string) (index int, incarnation uint64, ok bool) {
	r := m.s.Members[node]
	if r == nil || !r.Active() {
		return 0, 0, false
	}
	return r.Index, r.Incarnation, true
}

// Standing returns the member status of a node, or Left for an unknown node.
func (m *Machine) Standing(node string) string {
	if r := m.s.Members[node]; r != nil {
		return string(r.Status)
	}
	return string(Left)
}

// IsStorage reports whether node is an active member with the storage role.
func (m *Machine) IsStorage(node string) bool {
	r := m.s.Members[node]
	return r != nil && r.Active() && r.Roles.Storage
}

// IsOut reports whether a node cannot write to any volume, because it is fenced or is not a member.
func (m *Machine) IsOut(node string) bool {
	r := m.s.Members[node]
	return r == nil || r.Status == Fenced || r.Status == Left
}

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Members }

// Version implements fsm.Machine. Version 2 added portals, version 3 node secrets, version 4
// floating addresses, version 5 member keys, version 6 reported initiator names and second
// addresses, and version 7 the roles of removed nodes.
func (*Machine) Version() uint32 { return 7 }

// SectionVersion implements fsm.Sectioned.
func (*Machine) SectionVersion(format uint32) uint32 {
	switch {
	case format < FormatWithKeys:
		return 4
	case format < FormatWithInitiators:
		return 5
	case format < clusterformat.RemovedRoles:
		return 6
	}
	return 7
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		fsm.InitMap(&s.Members)
		fsm.InitMap(&s.Tokens)
		fsm.InitMap(&s.Removed)
		return nil
	})
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	if _, boot := cmd.(*Bootstrap); !boot && m.s.UUID == "" {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "apply", Why: "the cluster has not been initialized",
			Next: "run clusteradm init"}
	}
	switch c := cmd.(type) {
	case *Bootstrap:
		return m.bootstrap(index, c)
	case *TokenCreate:
		return m.tokenCreate(c)
	case *TokenRevoke:
		return m.tokenRevoke(c)
	case *AddNode:
		return m.addNode(index, c)
	case *Admit:
		return m.admit(index, c)
	case *Evict:
		return m.evict(index, c)
	case *Leave:
		return m.leave(index, c)
	case *Remove:
		return m.remove(index, c)
	case *SetRoles:
		return m.change("set roles of", index, c.Node, func(r *Record) error {
			r.Roles = c.Roles
			return nil
		})
	case *SetAddresses:
		return m.change("set addresses of", index, c.Node, func(r *Record) error {
			if err := m.uniqueInitiator("set addresses of", c.Node, c.InitiatorName); err != nil {
				return err
			}
			r.Addresses, r.InitiatorName = c.Addresses, c.InitiatorName
			return nil
		})
	case *ReportFormat:
		r, err := m.get("report cluster format of", c.Node)
		if err != nil {
			return nil, err
		}
		if r.Format != c.Format {
			r.Format, r.Changed = c.Format, index
		}
		if m.config.Format() >= formatWithHashedTokens {
			r.Request = "" // the node is running, so its join will not be retried
		}
		return nil, nil
	case *Extend:
		return m.extend(index, c)
	case *PortalAdd:
		return m.portalAdd(c)
	case *PortalTakeover:
		return m.portalTakeover(c)
	case *PortalRemove:
		return m.portalRemove(c)
	case *SetKey:
		return m.setKey(index, c)
	case *ReportInitiators:
		return m.reportInitiators(index, c)
	case *ReleaseInitiators:
		return m.releaseInitiators(index, c)
	case *Reseal:
		return m.reseal(index, c)
	case *SecretSet:
		return m.secretSet(c)
	case *SecretsForAll:
		m.s.SecretsForAll = c.On
		return nil, nil
	}
	return nil, fmt.Errorf("members: command %T has no handler", cmd)
}

func (m *Machine) get(op, node string) (*Record, error) {
	if r := m.s.Members[node]; r != nil {
		return r, nil
	}
	return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: node, Why: "no such node",
		Next: "run clusteradm node list"}
}

func (m *Machine) change(op string, index uint64, node string, fn func(*Record) error) (any, error) {
	r, err := m.get(op, node)
	if err != nil {
		return nil, err
	}
	if err := fn(r); err != nil {
		return nil, err
	}
	r.Changed = index
	m.s.View++
	return r.Clone(), nil
}

const nextInitiator = "give this node a unique name in /etc/iscsi/initiatorname.iscsi (iscsi-iname generates one)"

func (m *Machine) uniqueInitiator(op, node, iqn string) error {
	if iqn == "" {
		return nil
	}
	for _, r := range m.s.List() {
		if r.Name != node && r.InitiatorName == iqn {
			return &fsm.Error{
				Kind: fsm.KindExists, Op: op, Object: node,
				Why: fmt.Sprintf("initiator name %s belongs to node %s, so fencing one node would also block the other",
					iqn, r.Name),
				Next: nextInitiator,
			}
		}
	}
	return nil
}

func (m *Machine) newRecord(index uint64, n NewNode) *Record {
	m.s.LastIndex++
	r := &Record{
		Name: n.Name, BootID: n.BootID, Roles: n.Roles, Addresses: n.Addresses,
		InitiatorName: n.InitiatorName, Format: n.Format, Index: m.s.LastIndex, Changed: index,
	}
	m.s.Members[n.Name] = r
	m.s.View++
	return r
}

func (m *Machine) bootstrap(index uint64, c *Bootstrap) (any, error) {
	if m.s.UUID != "" {
		if m.s.UUID == c.UUID {
			if r := m.s.Members[c.Node.Name]; r != nil {
				return r.Clone(), nil
			}
		}
		return nil, &fsm.Error{
			Kind: fsm.KindExists, Op: "bootstrap", Object: c.Cluster,
			Why: fmt.Sprintf("this node already belongs to cluster %s (%s)", m.s.Name, m.s.UUID),
		}
	}
	m.s.Name, m.s.UUID = c.Cluster, c.UUID
	r := m.newRecord(index, c.Node)
	r.Incarnation, r.Status = 1, Member
	m.s.Epoch = 1
	return r.Clone(), nil
}

func (m *Machine) tokenCreate(c *TokenCreate) (any, error) {
	if m.s.Tokens[c.ID] != nil {
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: "create token", Object: c.ID, Why: "exists"}
	}
	for id, t := range m.s.Tokens {
		if !t.Expires.After(c.Now) {
			delete(m.s.Tokens, id)
		}
	}
	t := &Token{ID: c.ID, SHA256: c.SHA256, Created: c.Now.UTC(), Expires: c.Expires.UTC(), Uses: c.Uses, Roles: c.Roles}
	m.s.Tokens[c.ID] = t
	return *t, nil
}

func (m *Machine) tokenRevoke(c *TokenRevoke) (any, error) {
	if m.s.Tokens[c.ID] == nil {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "revoke token", Object: c.ID, Why: "no such token",
			Next: "run clusteradm token list"}
	}
	delete(m.s.Tokens, c.ID)
	return nil, nil
}

func (m *Machine) addNode(index uint64, c *AddNode) (any, error) {
	if r, err := m.checkJoin(c); err != nil {
		return nil, err
	} else if r != nil {
		return r.Clone(), nil
	}
	today := m.config.Format() >= formatWithHashedTokens
	if today {
		if err := m.checkJoiningMachine(c); err != nil {
			return nil, err
		}
	}
	if t := m.s.Tokens[c.Token]; t.Uses > 0 {
		if t.Uses--; t.Uses == 0 {
			delete(m.s.Tokens, c.Token)
		}
	}
	r := m.newRecord(index, c.Node)
	r.Status, r.Request, r.Key = Joining, c.Request, c.Key
	old := m.s.Removed[c.Node.Name]
	if old != nil {
		r.Incarnation = old.Incarnation + 1 // so that messages from the removed node are stale
		delete(m.s.Removed, c.Node.Name)
	}
	if today {
		m.replace(old, &c.Node)
	}
	return r.Clone(), nil
}

func (m *Machine) admit(index uint64, c *Admit) (any, error) {
	const op = "admit"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if r.Status == Member && r.Incarnation == c.Next() && r.BootID == c.BootID {
		return r.Clone(), nil // repeated command
	}
	if r.Incarnation != c.From {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node's incarnation is %d, not %d", r.Incarnation, c.From)}
	}
	switch r.Status {
	case Joining, Left, Fenced:
	case Evicted:
		if !mutation.Off(mutation.AdmitNeedsFenced) {
			return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node,
				Why: "the node was evicted and has not been fenced yet", Next: "run clusteradm fence list"}
		}
	default:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: "the node's status is " + string(r.Status) + ", with incarnation " + fmt.Sprint(r.Incarnation)}
	}
	if f := m.config.Format(); c.Format != 0 && c.Format < f {
		return nil, &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node's clusterd supports cluster formats up to %d, but the cluster uses format %d",
				c.Format, f),
			Next: "upgrade clusterd on that node first",
		}
	}
	if by := m.fences.HeldBy(c.Node); by != "" {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why: by + " has blocked the node from rejoining", Next: "run " + advice.Run("fence unfence %s", c.Node)}
	}
	open, attempts := m.fences.Pending(c.Node)
	if open && !mutation.Off(mutation.AdmitNeedsFenced) || attempts > 0 && !mutation.Off(mutation.AdmitWaitsForAttempts) {
		return nil, &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why: fmt.Sprintf("fencing is still in progress (fence open: %v, running attempts: %d), "+
				"and a late attempt would hit the readmitted node", open, attempts),
			Next: "run clusteradm fence list",
		}
	}
	if r.Status == Fenced && r.BootID == c.BootID && c.Clean == "" && !mutation.Off(mutation.AdmitByKernel) {
		return nil, &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why:  "the node has not rebooted since it was evicted (boot ID " + c.BootID + ")",
			Next: "reboot the node, or unmount its filesystems, stop its lockspaces and log out of all targets",
		}
	}
	secret, err := m.admitSecret(r, c)
	if err != nil {
		return nil, err
	}
	r.Incarnation = c.Next()
	r.Lease, r.OtherInitiators, r.InitiatorsElsewhere, r.InitiatorsReleased = 0, nil, nil, false
	r.Secret, r.Key = secret, cmp.Or(c.Key, r.Key)
	r.BootID, r.Status, r.Changed = c.BootID, Member, index
	if c.Format != 0 {
		r.Format = c.Format
	}
	m.s.Epoch++
	m.s.View++
	m.fences.Admitted(index, c.Node, r.Incarnation, c.Now.UTC(), c.Clean)
	return r.Clone(), nil
}

func (m *Machine) evict(index uint64, c *Evict) (any, error) {
	const op = "evict"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if r.Incarnation != c.Incarnation || r.BootID != c.BootID {
		return nil, &fsm.Error{
			Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the request is for incarnation %d with boot ID %s, "+
				"but the node has incarnation %d with boot ID %s", c.Incarnation, c.BootID, r.Incarnation, r.BootID),
		}
	}
	switch r.Status {
	case Evicted, Fenced:
		return Eviction{Epoch: r.EvictEpoch, Already: true}, nil
	case Left:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node, Why: "the node has left the cluster"}
	case Joining, Member, Leaving:
	}
	m.s.Epoch++
	m.s.View++
	r.Status, r.EvictEpoch, r.Changed = Evicted, m.s.Epoch, index
	r.RevokedInitiators = m.s.Revocable(r)
	m.fences.Open(index, Victim{
		Node: c.Node, Incarnation: c.Incarnation, BootID: c.BootID, Epoch: m.s.Epoch,
		Reason: c.Reason, By: c.By, At: c.Now.UTC(),
	})
	m.notify(index, fsm.NodeEvent{What: fsm.NodeLost, Node: c.Node, Incarnation: c.Incarnation})
	return Eviction{Epoch: m.s.Epoch}, nil
}

func (m *Machine) leave(index uint64, c *Leave) (any, error) {
	const op = "leave"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if r.Incarnation != c.Incarnation {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node's incarnation is %d, not %d", r.Incarnation, c.Incarnation)}
	}
	want := Leaving
	if c.Done {
		want = Left
	}
	switch {
	case r.Status == want:
		return r.Clone(), nil
	case !r.Active():
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: "the node's status is " + string(r.Status)}
	case c.Done && r.Status != Leaving:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node, Why: "the node has not started to leave"}
	}
	if err := m.checkUnused(op, c.Node, fsm.NodeLeaves); err != nil {
		return nil, err
	}
	if c.Done {
		m.s.Epoch++
	}
	m.s.View++
	r.Status, r.Changed = want, index
	return r.Clone(), nil
}

func (m *Machine) remove(index uint64, c *Remove) (any, error) {
	const op = "remove node"
	r := m.s.Members[c.Node]
	if r == nil {
		if m.s.Removed[c.Node] != nil {
			return nil, nil // repeated command
		}
		_, err := m.get(op, c.Node)
		return nil, err
	}
	switch r.Status {
	case Joining, Left, Fenced:
	case Evicted:
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node, Why: "the node has not been fenced yet",
			Next: "run " + advice.Run("fence_manual %s", c.Node) + " after you have reset the node"}
	default:
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why: "the node's status is " + string(r.Status), Next: "run clusteradm leave on that node"}
	}
	if _, attempts := m.fences.Pending(c.Node); attempts > 0 {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node,
			Why:  fmt.Sprintf("fence attempts against the node are still running (%d)", attempts),
			Next: "run clusteradm fence list"}
	}
	step := fsm.NodeGoes
	if c.KeepReplicas {
		step = fsm.NodeIsReplaced
	}
	if err := m.checkUnused(op, c.Node, step); err != nil {
		return nil, err
	}
	t := &Tombstone{Incarnation: r.Incarnation, Index: r.Index, Removed: index}
	if m.Format() >= clusterformat.RemovedRoles {
		t.Roles = r.Roles
	}
	if r.Status == Fenced {
		t.EvictEpoch, t.InitiatorName, t.BootID = r.EvictEpoch, r.InitiatorName, r.BootID
		t.RevokedInitiators, t.InitiatorsReleased = strings.Join(r.RevokedInitiators, "\n"), r.InitiatorsReleased
	}
	m.s.Removed[c.Node] = t
	delete(m.s.Members, c.Node)
	m.fences.Removed(c.Node)
	m.notify(index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: c.Node, Incarnation: t.Incarnation})
	m.s.View++
	return nil, nil
}
