package rows

import (
	"maps"
	"slices"
)

// Fork calls take, which copies the database while the load is running. The result verifies the copy
// through another client. The copy must have the rows that were acknowledged before take began, and
// no row that was sent after it returned.
func (r *Rows) Fork(take func(), client ...string) *Rows {
	fork := &Rows{client: client}
	r.mu.Lock()
	for _, acked := range r.acked {
		fork.acked = append(fork.acked, maps.Clone(acked))
	}
	fork.count = r.count
	r.mu.Unlock()
	take()
	r.mu.Lock()
	defer r.mu.Unlock()
	fork.issued = slices.Clone(r.issued)
	return fork
}
