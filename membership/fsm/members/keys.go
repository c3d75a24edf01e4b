package members

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// A certificate says a name, and the machine that had the name before has such a one, too. So
// the record of a member has the key that its certificate is over. Renewed certificates are over
// the same key; another key comes only with another join, and that makes another record.

// FormatWithKeys is the cluster format from which records have the keys of members, and
// certificates their numbers.
const FormatWithKeys = 2

// SetKey notes the key of a member that joined before records had one. What is noted already
// stays. Value: Record.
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
	const op = "note the key"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	if !r.Active() || r.Incarnation != c.Incarnation {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("it is %s in incarnation %d, not a member in %d", r.Status, r.Incarnation, c.Incarnation)}
	}
	if r.Key == "" {
		r.Key, r.Changed = c.Key, index
	}
	return r.Clone(), nil
}

// Former tells that another machine is the node of that name than the one whose certificate is
// over key. Number is the one in the certificate: a node with a number that nobody has yet has
// joined since, and this state has not heard of it.
func (s *State) Former(node string, number int, key string) bool {
	r := s.Members[node]
	return r != nil && r.Key != "" && r.Key != key && number <= s.LastIndex
}

// Former is State.Former; call it inside fsm.FSM.View.
func (m *Machine) Former(node string, number int, key string) bool {
	return m.s.Former(node, number, key)
}

// Knows tells whether every member with that number in its certificate is in the state, so that
// one who is not there was removed. Certificates without a number are older than FormatWithKeys;
// call it inside fsm.FSM.View.
func (m *Machine) Knows(number int) bool {
	return m.config.Format() >= FormatWithKeys && number <= m.s.LastIndex
}

// Resume makes a saved state the beginning of another log: a machine that lost its data has
// another key now, and the first that comes with a certificate of its name is it. The state has
// been restored into a machine that nobody else has.
// The join tokens are deleted, because they may have been used or revoked since the save.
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

// Rebind gives the name of a node to the machine whose certificate is over key, in a saved state
// that no other goroutine uses. Other machines with that name count as removed afterwards.
func (m *Machine) Rebind(node, key string) {
	if r := m.s.Members[node]; r != nil {
		r.Key = key
	}
}
