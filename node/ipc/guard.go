package ipc

import (
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// Stamp identifies the point in the replicated history at which data was read. The three numbers
// never decrease, so they always order two stamps the same way.
type Stamp struct {
	Index uint64 `json:"index"` // applied FSM index
	View  uint64 `json:"view"`  // number of the membership view
	Epoch uint64 `json:"epoch"` // cluster epoch, incremented by every Evict
}

// Before reports whether any component of s is older than that of o.
func (s Stamp) Before(o Stamp) bool { return s.Index < o.Index || s.View < o.View || s.Epoch < o.Epoch }

func (s Stamp) String() string {
	return fmt.Sprintf("index %d, view %d, epoch %d", s.Index, s.View, s.Epoch)
}

// ErrBackwards means that a control process sent something older than what the worker has already
// accepted.
var ErrBackwards = errors.New("older than what this worker has already accepted")

// Guard records the newest control process, state and lease that a worker has accepted. It is pure,
// and its owner must provide locking.
type Guard struct {
	control uint64 // highest control incarnation
	state   Stamp  // highest stamp of a state
	lease   Stamp  // highest stamp of a lease; the state must reach at least its Index
}

// Hello accepts a control process, or returns an error that names the newer one that the worker
// follows.
func (g *Guard) Hello(incarnation uint64) error {
	if incarnation < g.control {
		return fmt.Errorf("control incarnation %d: %w (incarnation %d)", incarnation, ErrBackwards, g.control)
	}
	g.control = incarnation
	return nil
}

// Accepts reports whether frames from a control process are still accepted. A newer control process
// supersedes an older one.
func (g *Guard) Accepts(incarnation uint64) bool { return incarnation == g.control }

// State accepts the stamp of an FSM snapshot, unless it is older than the last one.
func (g *Guard) State(s Stamp) error {
	if s.Before(g.state) && !mutation.Off(mutation.LinkNeverBackwards) {
		return fmt.Errorf("state of %v: %w (%v)", s, ErrBackwards, g.state)
	}
	g.state = s
	return nil
}

// Lease accepts the stamp of a lease, unless it is older than the last one.
func (g *Guard) Lease(s Stamp) error {
	if s.Before(g.lease) && !mutation.Off(mutation.LinkNeverBackwards) {
		return fmt.Errorf("lease of %v: %w (%v)", s, ErrBackwards, g.lease)
	}
	g.lease = s
	return nil
}

// Ready reports whether the state has reached the minimum that the lease requires. A gate opens
// only then (SAFETY §3).
func (g *Guard) Ready() bool {
	return !g.state.Before(g.lease) || mutation.Off(mutation.GateWaitsForState)
}

// Highest returns the stamp of the newest accepted state.
func (g *Guard) Highest() Stamp { return g.state }

// Control returns the incarnation of the control process that the worker follows.
func (g *Guard) Control() uint64 { return g.control }
