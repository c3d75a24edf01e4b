package members

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// MaxLease is the longest lease that a restarting node may request.
const MaxLease = time.Minute

// Extend allows the leases of a node incarnation to last for Lease instead of the profile's TTL,
// because its control process is about to be replaced. A Lease of 0 removes the extension. The
// command is committed before such a lease is granted, so that the next leader also waits for the
// lease to expire. Value: Record.
type Extend struct {
	Node        string        `json:"node"`
	Incarnation uint64        `json:"incarnation"`
	Lease       time.Duration `json:"lease_ns"`
}

// FSMKind implements fsm.Command.
func (Extend) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Members, kindExtend, 1 }

// Validate implements fsm.Validator.
func (c *Extend) Validate() error {
	if c.Lease < 0 || c.Lease > MaxLease {
		return fmt.Errorf("extend the lease of %s: invalid duration %v: must be between 0 and %v", c.Node, c.Lease, MaxLease)
	}
	return nil
}

func (m *Machine) extend(index uint64, c *Extend) (any, error) {
	const op = "extend the lease of"
	r, err := m.get(op, c.Node)
	switch {
	case err != nil:
		return nil, err
	case !r.Active() || r.Incarnation != c.Incarnation:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Node,
			Why: fmt.Sprintf("the node is not active in the requested incarnation (current incarnation: %d, status: %s)",
				r.Incarnation, r.Status)}
	}
	if r.Lease != c.Lease {
		r.Lease, r.Changed = c.Lease, index
	}
	return r.Clone(), nil
}
