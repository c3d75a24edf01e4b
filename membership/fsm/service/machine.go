package service

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Members is the part of state machine 1 that this state machine queries during Apply.
type Members interface {
	// Host returns the node number and incarnation of an active member.
	Host(node string) (index int, incarnation uint64, ok bool)
	// Standing returns the member status of a node as one word. It is "left" for an unknown node.
	Standing(node string) string
}

// Machine is sub-machine 6. It has no lock of its own: fsm.FSM holds one.
type Machine struct {
	s       *State
	members Members
}

// New returns a state machine with an empty state.
func New(m Members) *Machine { return &Machine{s: newState(), members: m} }

// State returns a copy of the state. Call it inside fsm.FSM.View.
func (m *Machine) State() *State { return m.s.Clone() }

// StandbyNodes returns a copy of the set of nodes in standby. Call it inside fsm.FSM.View.
func (m *Machine) StandbyNodes() map[string]bool { return maps.Clone(m.s.Standby) }

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Service }

// Version implements fsm.Machine. Version 2 has the fields that FormatWithEdits added, and
// version 3 those of FormatWithDatabases, FormatWithRevert and FormatWithShareAccess.
func (*Machine) Version() uint32 { return 3 }

// SectionVersion implements fsm.Sectioned. Cluster format 1 has no services.
func (*Machine) SectionVersion(f uint32) uint32 {
	switch {
	case f < format:
		return 0
	case f < FormatWithEdits:
		return 1
	case f < FormatWithDatabases:
		return 2
	}
	return 3
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	return fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		if s.Services == nil {
			return errors.New("the services field is missing")
		}
		for name, x := range s.Services {
			if x == nil || x.Name != name {
				return fmt.Errorf("the record of service %s is empty or has a different name", name)
			}
		}
		return nil
	})
}

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *Define:
		return m.define(index, c)
	case *Remove:
		return nil, m.remove(c)
	case *Wish:
		return m.setDesired(c)
	case *Place:
		return m.place(c)
	case *Stop:
		return nil, m.stop(c)
	case *Report:
		m.report(index, c)
		return nil, nil
	case *Lapse:
		m.lapse(c)
		return nil, nil
	case *Release:
		return nil, m.release(c)
	case *Standby:
		return nil, m.standby(c)
	case *RecordDatabase:
		return nil, m.recordDatabase(c)
	case *Seal:
		return nil, m.seal(c)
	case *ShareSnapshots:
		m.s.Sharing.Snapshots = c.Snapshots
		return nil, nil
	case *ShareChange:
		return nil, m.changeShares(index, c)
	}
	return nil, fmt.Errorf("service: command %T has no handler", cmd)
}

func (m *Machine) get(op, name string) (*Service, error) {
	if s := m.s.Services[name]; s != nil {
		return s, nil
	}
	return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: name, Why: "no such service",
		Next: "run clusteradm service list"}
}

// member returns an error if the node does not belong to the cluster.
func (m *Machine) member(op, object, node string) error {
	if m.members.Standing(node) == "left" {
		return &fsm.Error{
			Kind: fsm.KindNotFound, Op: op, Object: object, Why: "no such node: " + node, Next: "run clusteradm node list",
		}
	}
	return nil
}

// ownedError returns an error if the service has an owner, which still depends on the service's
// configuration.
func ownedError(op string, s *Service) error {
	if s.Owner == nil {
		return nil
	}
	n := s.Owner.Node
	if s.Owner.Phase == Stuck {
		return &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: s.Name,
			Why:  n + " failed to stop the service and may still be running part of it",
			Next: "reset " + n + ", and try again when the service has stopped",
		}
	}
	return &fsm.Error{
		Kind: fsm.KindRefused, Op: op, Object: s.Name, Why: s.Owner.Node + " is or may still be running the service",
		Next: "run " + advice.Run("service stop %s", s.Name) + ", and try again when the service has stopped",
	}
}

func (m *Machine) remove(c *Remove) error {
	const op = "remove service"
	s := m.s.Services[c.Name]
	if s == nil {
		return nil
	}
	for _, o := range m.s.List() {
		if slices.Contains(o.Requires(), c.Name) {
			return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Name, Why: o.Name + " depends on this service",
				Next: "remove " + o.Name + " first"}
		}
	}
	if err := cmp.Or(m.refuseWithShares(op, c.Name), ownedError(op, s)); err != nil {
		return err
	}
	delete(m.s.Services, c.Name)
	return nil
}

func (m *Machine) setDesired(c *Wish) (any, error) {
	const op = "change service"
	s, err := m.get(op, c.Name)
	if err != nil {
		return nil, err
	}
	if c.To != nil && *c.To != "" {
		if err := m.member(op, c.Name, *c.To); err != nil {
			return nil, err
		}
		if _, _, active := m.members.Host(*c.To); !active {
			return nil, &fsm.Error{
				Kind: fsm.KindRefused, Op: op, Object: c.Name,
				Why:  *c.To + " is " + m.members.Standing(*c.To) + " and cannot run services until it rejoins",
				Next: "run " + advice.Run("node show %s", *c.To) + ", or choose another node",
			}
		}
	}
	if c.Disabled != nil {
		s.Disabled = *c.Disabled
		if s.Disabled {
			s.Fallback = nil // the next start may be much later, and fail for another reason
		} else {
			s.Failures, s.Reverted = nil, nil
		}
	}
	if c.Frozen != nil {
		s.Frozen = *c.Frozen
	}
	if c.To != nil {
		s.To = *c.To
	}
	if o := s.Owner; o != nil && o.Node == s.To && o.Stop == "" {
		s.To = "" // already there; a later move chooses its own destination
	}
	s.Asked = s.To != "" && (s.Asked || c.To != nil)
	return *s.Clone(), nil
}

func (m *Machine) place(c *Place) (any, error) {
	const op = "place service"
	s, err := m.get(op, c.Name)
	if err != nil {
		return nil, err
	}
	_, inc, active := m.members.Host(c.Node)
	why := ""
	switch {
	case mutation.Off(mutation.ServiceOneOwner):
	case s.Owner != nil:
		why = "the service is already owned by " + s.Owner.Node
	case s.Seq != c.Seq: // the plan predates the last ownership
		why = fmt.Sprintf("the placement is out of date: the service's ownership number is now %d", s.Seq)
	case !active || inc != c.Incarnation:
		why = fmt.Sprintf("node %s is not a cluster member with incarnation %d", c.Node, c.Incarnation)
	case s.Disabled || s.Frozen:
		why = "the service is disabled or frozen"
	case m.hasLateConflict(s, c):
		why = "the placement is out of date: a conflicting service has been placed on " + c.Node
	}
	if why != "" {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Name, Why: why}
	}
	m.s.Last++
	s.Seq = m.s.Last
	m.s.Arrive(s, c.Node, m.incarnation)
	s.Owner = &Owner{Node: c.Node, Incarnation: c.Incarnation, Seq: s.Seq, Phase: Starting, Since: c.Now.UTC()}
	return *s.Clone(), nil
}

// incarnation returns the incarnation of an active member, or 0 for any other node.
func (m *Machine) incarnation(node string) uint64 {
	if _, inc, active := m.members.Host(node); active {
		return inc
	}
	return 0
}

func (m *Machine) stop(c *Stop) error {
	s, err := m.get("stop service", c.Name)
	if err != nil || s.Owner == nil || s.Owner.Seq != c.Seq || s.Owner.Stop != "" {
		return err
	}
	s.Owner.Stop = c.Why
	if s.To == "" {
		s.To = c.To
	}
	s.Disabled = s.Disabled || c.Disable
	return nil
}

func (m *Machine) report(index uint64, c *Report) {
	s := m.s.Services[c.Name]
	if s == nil || s.Owner == nil || s.Owner.Node != c.Node {
		return
	}
	o := s.Owner
	if (o.Seq != c.Seq || o.Incarnation != c.Incarnation) && !mutation.Off(mutation.ServiceReportsNameOwner) {
		return
	}
	if c.Failure != nil && (c.Phase == Stopped || c.Phase != o.Phase) {
		f := *c.Failure
		f.Node, f.Incarnation, f.At = c.Node, c.Incarnation, c.Now.UTC()
		if s.Fallback != nil && c.Phase == Stopped && f.During == Starting {
			m.revert(index, s, f)
		} else {
			s.failed(f)
		}
	}
	if c.Applied == s.Version {
		o.Previous = nil
	}
	if c.Phase == Started && o.Previous == nil {
		s.Fallback = nil
	}
	if c.Phase == Stopped {
		s.endOwnership()
	} else if c.Phase != o.Phase {
		o.Phase, o.Since = c.Phase, c.Now.UTC()
	}
}

// failed records a failure. It never modifies the slice in place, because readers share it.
func (s *Service) failed(f Failure) {
	all := append(slices.Clone(s.Failures), f)
	s.Failures = all[max(0, len(all)-max(maxFailures, s.MaxRestarts+1)):]
}

// endOwnership ends an ownership.
func (s *Service) endOwnership() { s.Last, s.Owner = s.Owner.Node, nil }

func (m *Machine) lapse(c *Lapse) {
	for _, s := range m.s.Services {
		if o := s.Owner; s.Lapses() && o.Node == c.Node && o.Incarnation == c.Incarnation {
			s.endOwnership()
		}
	}
}

func (m *Machine) release(c *Release) error {
	const op = "release service"
	s, err := m.get(op, c.Name)
	switch {
	case err != nil:
		return err
	case s.Owner == nil || s.Owner.Seq != c.Seq:
		return nil // that ownership has already ended
	}
	if _, inc, ok := m.members.Host(s.Owner.Node); ok && inc == s.Owner.Incarnation {
		return &fsm.Error{
			Kind: fsm.KindRefused, Op: op, Object: c.Name,
			Why:  s.Owner.Node + " is still a cluster member and may be running the service",
			Next: "run " + advice.Run("service stop %s", c.Name) + ", or reset " + s.Owner.Node,
		}
	}
	s.failed(Failure{
		Node: s.Owner.Node, Incarnation: s.Owner.Incarnation, At: s.Owner.Since, During: s.Owner.Phase,
		Why: "released by " + c.By + ": " + c.Reason,
	})
	s.endOwnership()
	return nil
}

func (m *Machine) standby(c *Standby) error {
	if !c.On {
		delete(m.s.Standby, c.Node)
		if len(m.s.Standby) == 0 {
			m.s.Standby = nil // empty is always nil, as after restoring a snapshot
		}
		return nil
	}
	if err := m.member("standby", c.Node, c.Node); err != nil {
		return err
	}
	if m.s.Standby == nil {
		m.s.Standby = map[string]bool{}
	}
	m.s.Standby[c.Node] = true
	m.s.Away(c.Node)
	return nil
}

// NodeChanged implements fsm.NodeWatcher. Power fencing ends the node's ownerships. Any other
// fencing method only proves that the node cannot reach storage, and its processes keep running
// until its lease expires.
func (m *Machine) NodeChanged(_ uint64, e fsm.NodeEvent) {
	if e.What == fsm.NodeRemoved {
		_ = m.standby(&Standby{Node: e.Node}) // leaving standby never fails
	}
	if e.What != fsm.NodeFenced {
		return
	}
	for _, s := range m.s.Services {
		switch o := s.Owner; {
		case o == nil || o.Node != e.Node || o.Incarnation != e.Incarnation:
		case e.Dead || mutation.Off(mutation.ServiceOutlivesFence):
			s.endOwnership()
		default:
			o.Fenced = true
		}
	}
}

// RollBack raises the ownership counter for a new Raft log (machines.Cluster.RollBack). A node
// remembers the ownerships under which it has started a service, and starts none of them twice.
// RollBack also skips the IDs that the lost entries may have given to users of shares.
func (m *Machine) RollBack(raise func(uint64) uint64) {
	if slices.ContainsFunc(m.s.List(), func(s *Service) bool { return s.IsNAS() }) {
		m.s.Sharing.LastID, m.s.Sharing.RolledBack = m.s.Sharing.LastIDAfterLoss(), m.s.Sharing.WholeTree
	}
	if m.s.Used() {
		m.s.Last = raise(m.s.Last)
	}
}

// NodeUse implements fsm.NodeUser.
func (m *Machine) NodeUse(node string, _ fsm.NodeStep) (why, next string) {
	var owns []string
	for _, s := range m.s.List() {
		if s.Owner != nil && s.Owner.Node == node {
			owns = append(owns, s.Name)
		}
	}
	if len(owns) == 0 {
		return "", ""
	}
	return "the node is or may still be running these services: " + strings.Join(owns, ", "), "run clusteradm service list"
}
