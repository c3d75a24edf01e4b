package storage

import (
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The snapshots and the deleted volumes of a tenant share an allowance of the size of its quota, in
// occupied bytes (SAFETY §9.27). Only the nodes can measure those bytes, so the leader enforces the
// allowance, and records just the tenants that exceed it.

// FormatWithAllowance is the first cluster format that has State.OverAllowance, and in which Apply
// does not count the sizes of deleted volumes against a quota.
const FormatWithAllowance = 4

// OverAllowanceSet replaces State.OverAllowance. Value: nil.
type OverAllowanceSet struct {
	Tenants []string `json:"tenants,omitempty"` // sorted
}

// FSMKind implements fsm.Command.
func (OverAllowanceSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindOverAllowance, 1 }

// Validate implements fsm.Validator.
func (c *OverAllowanceSet) Validate() error {
	if !slices.IsSorted(c.Tenants) || slices.Contains(c.Tenants, "") {
		return errors.New("invalid list of tenants: must be sorted, and have no empty name")
	}
	return nil
}

func (c *OverAllowanceSet) apply(m *Machine, _ uint64) (any, error) {
	m.s.OverAllowance = append([]string(nil), c.Tenants...) // an empty list is always nil, as after a snapshot
	return nil, nil
}

// ExceedsAllowance reports whether the owner of v exceeds its allowance. A full disk takes the
// snapshots and the deleted volumes of such a tenant first.
func (s *State) ExceedsAllowance(v *Volume) bool {
	_, found := slices.BinarySearch(s.OverAllowance, v.Owner)
	return found
}
