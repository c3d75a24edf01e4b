package members

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// A certificate contains a node name, but a machine that had the name earlier has such a
// certificate too. So a member's record identifies the key of its certificate. A renewed
// certificate has the same key. The key changes only with another join, which creates another
// record.

// FormatWithKeys is the first cluster format in which records contain the members' keys and
// certificates contain node numbers.
const FormatWithKeys = 2

// SetKey records the key of a member that joined before records contained keys. It does not
// overwrite an existing key. Value: Record.
type SetKey struct {
	Node        string `json:"node"`
	Incarnation uint64 `json:"incarnation"`
	Key         string `json:"key"` // Record.Key
}

// FSMKind implements fsm.Command.
func (SetKey) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Members, kindSetKey, 1 }

// Validate implements fsm.Validator.
func (c *SetKey) Validate() error { return validSum(c.Key) }

func (m *Machine) setKey(index uint64, c *SetKey) (any, error) {
	const op = "record the key of node"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if !r.Active() || r.Incarnation != c.Incarnation {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node has status %s and incarnation %d; expected an active member with incarnation %d",
				r.Status, r.Incarnation, c.Incarnation)}
	}
	if r.Key == "" {
		r.Key, r.Changed = c.Key, index
	}
	return r.Clone(), nil
}

// Former reports whether a certificate with the given key belongs to a former holder of the node's
// name. number is the node number in the certificate. A number that has not been assigned yet
// belongs to a node whose join this state does not include yet, so Former returns false for it.
func (s *State) Former(node string, number int, key string) bool {
	r := s.Members[node]
	return r != nil && r.Key != "" && r.Key != key && number <= s.LastIndex
}

// Former calls State.Former. Call it inside fsm.FSM.View.
func (m *Machine) Former(node string, number int, key string) bool {
	return m.s.Former(node, number, key)
}

// Knows reports whether this state includes the join of the node with that number in its
// certificate. If so, a node that is missing from the state was removed. Certificates without a
// number predate FormatWithKeys. Call it inside fsm.FSM.View.
func (m *Machine) Knows(number int) bool {
	return m.config.Format() >= FormatWithKeys && number <= m.s.LastIndex
}

// Resume prepares a saved state to be the start of a new Raft log. It clears the members' keys,
// because a node that lost its data has a new key. The first node that presents a certificate with
// a member's name then becomes that member. It also deletes the join tokens, because they may have
// been used or revoked since the save. No other goroutine may be using m.
func (m *Machine) Resume() {
	clear(m.s.Tokens)
	for _, r := range m.s.Members {
		r.Key = ""
	}
}

// RollBack raises the counters for a new Raft log (machines.Cluster.RollBack).
func (m *Machine) RollBack(raise func(uint64) uint64) {
	m.s.Epoch, m.s.View = raise(m.s.Epoch), raise(m.s.View)
}

// Rebind assigns a node name to the machine whose certificate has the given key, in a saved state
// that no other goroutine uses. Other machines with that name then count as removed.
func (m *Machine) Rebind(node, key string) {
	if r := m.s.Members[node]; r != nil {
		r.Key = key
	}
}
