package voters

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// QuorumState is this node's persistent quorum state: the cluster incarnation and the node's progress
// in a tiebreak. It is stored in data_dir/standing.json, next to the node's identity. A missing
// file means that the cluster has never had a tiebreak.
type QuorumState struct {
	race.State
	// Arbiter is a copy of the arbiter setting from the Raft log, and Version is the version of
	// that setting. A tiebreak uses this copy, because the cluster state may be outdated after a
	// restart.
	Arbiter arbiter.Spec `json:"arbiter"`
	Version uint64       `json:"arbiter_version,omitempty"`
	// Number is this node's number in the cluster, as the arbiter's record has it. It is 0 until the node
	// has held a lease with an arbiter configured.
	Number int `json:"number,omitempty"`
	// Evict lists the evictions that the leader of a recovered Raft log commits before anything
	// else. The listed nodes get no lease until then.
	Evict []PendingEviction `json:"evict,omitempty"`
	// Targets lists the targets of the Raft log that was set aside. This node's kernel may still
	// have sessions to them.
	Targets []string `json:"targets,omitempty"`
	// Other is the other partition after a split brain was detected. Both partitions stay suspended
	// until an operator has chosen one.
	Other *Partition `json:"other,omitempty"`
	// Since is when an operator created this cluster incarnation. It is zero if the incarnation
	// came from a tiebreak or is the original one.
	Since time.Time `json:"since,omitzero"`
	// Rollback holds the operator's options for a forced quorum until the Raft log has been
	// rewritten.
	Rollback api.RollbackOptions `json:"rollback,omitzero"`
}

// PendingEviction is a member that must be evicted because the Raft log was recovered without it.
type PendingEviction struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
	// Operator is the person who confirmed that the node was reset. If it is empty, the node must
	// be fenced.
	Operator string `json:"operator,omitempty"`
}

// File stores a Standing in standing.json.
type File struct {
	path    string
	writing sync.Mutex // held during disk writes, which must not block leases
	// sealing reports that the arbiter's secret is written to the file sealed. It is guarded by
	// writing.
	sealing bool
	mu      sync.Mutex
	s       QuorumState
	// later is a later cluster incarnation that was reported to this process before it opened its
	// Raft log. It is not stored on disk.
	later *LaterIncarnation
}

func quorumStatePath(dataDir string) string { return filepath.Join(dataDir, "standing.json") }

// Load reads the quorum state of the node whose data directory is dataDir.
func Load(dataDir string) (*File, error) {
	f := &File{path: quorumStatePath(dataDir)}
	b, err := os.ReadFile(f.path)
	if errors.Is(err, os.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the quorum state of this node: %w", err)
	}
	var stored storedQuorumState
	if err := json.Unmarshal(b, &stored); err != nil {
		return nil, fmt.Errorf("read the quorum state of this node: %s: %w", f.path, err)
	}
	f.decode(&stored)
	return f, nil
}

// Get returns the quorum state as it is stored on disk.
func (f *File) Get() QuorumState {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.s
	s.Evict, s.Targets = slices.Clone(s.Evict), slices.Clone(s.Targets)
	return s
}

// ErrDecided is returned by Decide if another decision has changed the state in the meantime.
var ErrDecided = errors.New("the quorum state of this node was changed by a concurrent operation")

// Decide is like Update, but returns ErrDecided unless the state still equals was. Tiebreaks,
// forced quorum and reports from other nodes are processed concurrently and take seconds. None of
// them may undo what another has recorded.
func (f *File) Decide(was race.State, fn func(*QuorumState)) error {
	decided := false
	err := f.Update(func(s *QuorumState) {
		if decided = s.State != was; !decided {
			fn(s)
		}
	})
	if err == nil && decided {
		return ErrDecided
	}
	return err
}

// Update applies fn to the state and writes the file. Get returns the new state only after the
// write.
func (f *File) Update(fn func(*QuorumState)) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	s := f.Get()
	fn(&s)
	return f.write(s)
}

// write stores s. The caller holds f.writing.
func (f *File) write(s QuorumState) error {
	stored, err := f.encode(s)
	if err != nil {
		return fmt.Errorf("save the quorum state of this node: %w", err)
	}
	b, err := json.MarshalIndent(stored, "", "  ")
	if err != nil {
		return fmt.Errorf("save the quorum state of this node: %w", err)
	}
	if err := durable.WriteFile(f.path, append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("save the quorum state of this node: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.s = s
	return nil
}

// MustEvict reports whether node must be evicted before it may get a lease.
func (f *File) MustEvict(node string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.s.Evict, func(r PendingEviction) bool { return r.Node == node })
}

// SetLater records a report of a later cluster incarnation. A nil n clears the report once it has been
// handled.
func (f *File) SetLater(n *LaterIncarnation) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.later = n
}

// Later returns the report that SetLater recorded last, or nil.
func (f *File) Later() *LaterIncarnation {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.later
}

// Forget clears the in-memory state of a node that is no longer a member. The file has already been
// removed.
func (f *File) Forget() {
	f.writing.Lock()
	defer f.writing.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.s, f.sealing = QuorumState{}, false
}
