package target

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// Reservations holds the reservations of one logical unit. The standalone implementation is Local.
// The cluster's implementation writes to the replicated state machine and reads from a local copy.
//
// Conflicts is called for every command and must not block. Apply returns only when the change is
// in force for every command checked afterward (SAFETY §4). The caller then acts on the result: it
// queues unit attentions, aborts and drains tasks, and only then sends the status. An
// implementation whose state can also be changed elsewhere does this itself through Server.Enforce,
// and returns results that require no action.
type Reservations interface {
	// Conflicts reports whether a command of class c from n must fail with RESERVATION CONFLICT.
	Conflicts(n pr.Nexus, c scsi.Conflict) bool
	// Snapshot returns the state that PERSISTENT RESERVE IN reports. The result is immutable.
	Snapshot() *pr.State
	// Apply runs a request. ErrNotReady, ErrStandby and ErrUnavailable mean that the request did
	// not and will not take effect, and the command fails with the matching sense data. Any other
	// error means that the outcome is unknown or must not be reported. The command then gets no
	// status, and the session is reset.
	Apply(ctx context.Context, q pr.Request) (pr.Result, error)
}

// Replicated is implemented by the Reservations of a volume that several servers export. One of them,
// the primary, executes the reads and writes.
type Replicated interface {
	// Refresh returns nil once Snapshot has every change that completed on any server before the call.
	Refresh(ctx context.Context) error
	// ClearPrimary returns nil once the primary is this server, or has run Server.ClearTasks with the
	// given code (SAFETY §4.16).
	ClearPrimary(ctx context.Context, code scsi.ASC) error
}

// Local keeps the reservations of a logical unit in memory.
type Local struct {
	mu    sync.RWMutex
	state pr.State
}

// NewLocal returns the reservations of a logical unit that has none.
func NewLocal() *Local { return &Local{} }

// Conflicts implements Reservations.
func (l *Local) Conflicts(n pr.Nexus, c scsi.Conflict) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.state.Conflicts(n, c)
}

// Snapshot implements Reservations.
func (l *Local) Snapshot() *pr.State {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.state.Clone()
}

// Apply implements Reservations.
func (l *Local) Apply(_ context.Context, q pr.Request) (pr.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.Apply(q), nil
}
