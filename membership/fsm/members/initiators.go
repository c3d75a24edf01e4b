package members

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// A node's own initiator name comes from its configuration, but an administrator who runs iscsiadm
// logs in under the name of open-iscsi. So each node reports the other names that it uses, and its
// eviction revokes them too. A name that another machine also uses is not revoked, because that
// would cut off a healthy machine. Target-level fencing is then not sufficient (SAFETY §3.25).

// FormatWithInitiators is the first cluster format in which nodes report their initiator names.
const FormatWithInitiators = 4

// ReportInitiators adds names to Record.OtherInitiators of an active node incarnation. A name that
// the node has stopped using stays in the record, because the kernel may still hold writes for its
// sessions. Only if another machine uses such a name is it removed, so that an operator can resolve
// a duplicate name without a reboot. Value: nil.
type ReportInitiators struct {
	Node        string   `json:"node"`
	Incarnation uint64   `json:"incarnation"`
	Names       []string `json:"names,omitempty"` // Names holds the normalized names in use now.
	// Elsewhere holds the node's present and earlier names that have a session from an address
	// that does not belong to the node.
	Elsewhere []string `json:"elsewhere,omitempty"`
}

// FSMKind implements fsm.Command.
func (ReportInitiators) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Members, kindReportInitiators, 1
}

// Validate implements fsm.Validator.
func (c *ReportInitiators) Validate() error {
	for _, name := range slices.Concat(c.Names, c.Elsewhere) {
		if name == "" || name != iscsi.NormalizeName(name) {
			return fmt.Errorf("report the initiators of %s: name %q is empty or not normalized", c.Node, name)
		}
	}
	return nil
}

// Changes reports whether applying c would change the record of its node, which must exist.
func (s *State) Changes(c *ReportInitiators) bool {
	r := s.Members[c.Node]
	names, elsewhere := s.merge(r, c)
	return !slices.Equal(names, r.OtherInitiators) || !slices.Equal(elsewhere, r.InitiatorsElsewhere)
}

// merge returns the values of OtherInitiators and InitiatorsElsewhere after the report c.
func (s *State) merge(r *Record, c *ReportInitiators) (names, elsewhere []string) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.OtherInitiators, c.Names)))) {
		seenElsewhere := slices.Contains(c.Elsewhere, name)
		handedOver := !slices.Contains(c.Names, name) && (seenElsewhere || s.otherUser(r.Name, name) != "")
		if handedOver || sameInitiator(r.InitiatorName, name) {
			continue
		}
		names = append(names, name)
		if seenElsewhere {
			elsewhere = append(elsewhere, name)
		}
	}
	return names, elsewhere
}

func (m *Machine) reportInitiators(index uint64, c *ReportInitiators) (any, error) {
	const op = "record the initiator names of"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if !r.Active() || r.Incarnation != c.Incarnation {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node has status %s and incarnation %d; expected an active member with incarnation %d",
				r.Status, r.Incarnation, c.Incarnation)}
	}
	r.OtherInitiators, r.InitiatorsElsewhere = m.s.merge(r, c)
	r.Changed = index
	for _, t := range m.s.predecessors(c.Node) {
		t.release(c.Names...)
	}
	return nil, nil
}

// ReleaseInitiators sets Record.InitiatorsReleased for a node whose fence of the given epoch is
// already closed, after an operator has confirmed that the node was reset. A node that boots from a
// LUN needs those names before it can ask for admission. Value: nil.
type ReleaseInitiators struct {
	Node  string `json:"node"`
	Epoch uint64 `json:"epoch"`
}

// FSMKind implements fsm.Command.
func (ReleaseInitiators) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Members, kindReleaseInitiators, 1
}

func (m *Machine) releaseInitiators(index uint64, c *ReleaseInitiators) (any, error) {
	const op = "release the initiator names of"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if r.Status != Fenced || r.EvictEpoch != c.Epoch {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node has status %s and eviction epoch %d; expected a fenced node with epoch %d",
				r.Status, r.EvictEpoch, c.Epoch), Next: "run clusteradm status"}
	}
	r.InitiatorsReleased, r.Changed = len(r.RevokedInitiators) > 0, index
	return nil, nil
}

// predecessors returns the tombstones of the evicted machines whose node name the node has taken.
func (s *State) predecessors(node string) (out []*Tombstone) {
	for key, t := range s.Removed {
		if strings.HasPrefix(key, node+replaced) {
			out = append(out, t)
		}
	}
	return out
}

// Inherits reports whether an initiator name is revoked for an earlier machine with the node's name.
// As with the node's own initiator name, the node releases that name by reporting it. A machine
// that was removed and has joined again needs this to log in.
func (s *State) Inherits(node, initiator string) bool {
	return slices.ContainsFunc(s.predecessors(node),
		func(t *Tombstone) bool { return slices.Contains(t.additionalNames(), initiator) })
}

// release removes normalized names from t.RevokedInitiators.
func (t *Tombstone) release(names ...string) {
	var kept []string // copies of the state share the old slice
	for _, name := range t.additionalNames() {
		if !slices.Contains(names, name) {
			kept = append(kept, name)
		}
	}
	t.RevokedInitiators = strings.Join(kept, "\n")
}

// otherUser returns a member other than node that uses the normalized initiator name, or "".
func (s *State) otherUser(node, initiator string) string {
	for _, name := range slices.Sorted(maps.Keys(s.Members)) {
		r := s.Members[name]
		if name != node &&
			(sameInitiator(r.InitiatorName, initiator) || r.Active() && slices.Contains(r.OtherInitiators, initiator)) {
			return name
		}
	}
	return ""
}

// SharedWith describes the other machine that uses one of r.OtherInitiators, such as "node n2". It
// returns "" if only the node uses the name.
func (s *State) SharedWith(r *Record, initiator string) string {
	if node := s.otherUser(r.Name, initiator); node != "" {
		return "node " + node
	}
	if slices.Contains(r.InitiatorsElsewhere, initiator) {
		return "another machine"
	}
	return ""
}

// Revocable returns the names in r.OtherInitiators that an eviction of the node would revoke now.
func (s *State) Revocable(r *Record) (out []string) {
	for _, name := range r.OtherInitiators {
		if s.SharedWith(r, name) == "" {
			out = append(out, name)
		}
	}
	return out
}

// Unrevoked returns the names that an evicted node has used and that the targets do not revoke.
func (r *Record) Unrevoked() []string {
	return slices.DeleteFunc(slices.Clone(r.OtherInitiators),
		func(name string) bool { return slices.Contains(r.RevokedInitiators, name) })
}

// Revoked returns all initiator names that the last eviction of the node has revoked, normalized.
func (r *Record) Revoked() []string { return withOwnName(r.InitiatorName, r.RevokedInitiators) }

// Revoked returns all initiator names that the eviction of the removed node has revoked and that no
// other machine has taken over, normalized.
func (t *Tombstone) Revoked() []string { return withOwnName(t.InitiatorName, t.additionalNames()) }

func (t *Tombstone) additionalNames() []string {
	return strings.FieldsFunc(t.RevokedInitiators, func(r rune) bool { return r == '\n' })
}

// Denied returns the names in Revoked that may not log in while the node is evicted or fenced. A
// target must still drain the old sessions of all names in Revoked.
func (r *Record) Denied() []string {
	if r.InitiatorsReleased {
		return withOwnName(r.InitiatorName, nil)
	}
	return r.Revoked()
}

// Denied is like Record.Denied.
func (t *Tombstone) Denied() []string {
	if t.InitiatorsReleased {
		return withOwnName(t.InitiatorName, nil)
	}
	return t.Revoked()
}

func withOwnName(own string, others []string) []string {
	if own == "" {
		return slices.Clone(others)
	}
	return append([]string{iscsi.NormalizeName(own)}, others...)
}
