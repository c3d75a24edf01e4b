package core

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A volume can require a minimum number of in-sync replicas (SAFETY §1.56). Below the minimum, the
// primary serves reads and resyncs the other replicas, but acknowledges no write and no flush. It does
// not hold those operations, because their range locks would block the resync, and a fence could never
// drain them. It ends them with an unknown outcome, and the caller makes later ones wait.

// ErrBelowMinimum is the result of an Op that modifies or flushes a volume with fewer in-sync
// replicas than Config.MinInSync. It matches ErrNotServing, because the outcome of a write is unknown.
var ErrBelowMinimum = fmt.Errorf("%w for writing: too few replicas are in sync", ErrNotServing)

// BelowMinimum reports whether writes must wait, because fewer than MinInSync replicas are in sync.
func (c *Config) BelowMinimum() bool { return len(c.ISR) < c.MinInSync }

// checkMinimum returns ErrBelowMinimum if an Op of the given kind may not succeed under the current
// record. The effective set includes the record's in-sync set, so the record alone decides.
func (m *Member) checkMinimum(k Kind) error {
	if m.record.BelowMinimum() && (k == Write || k == Zero || k == Unmap || k == Flush) &&
		!mutation.Off(mutation.ReplicaKeepsMinimum) {
		return ErrBelowMinimum
	}
	return nil
}
