package quorum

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
	"github.com/blockhouse-san/blockhouse/internal/durable"
)

// Standing is what this node must not forget about the cluster's incarnation and its
// part in races, beside its identity: data_dir/standing.json. A missing file is a
// cluster that never had a race.
type Standing struct {
	race.State
	// Arbiter as the log had it in Version of its setting. A race goes by what stands
	// here and not by the log's state, which after a restart may be an old one.
	Arbiter arbiter.Spec `json:"arbiter"`
	Version uint64       `json:"arbiter_version,omitempty"`
	// Evict is what the leader of a recovered log commits before anything else: nobody
	// in it gets a lease before.
	Evict []Rival `json:"evict,omitempty"`
	// Targets of the log that was set aside: their sessions may still be in our kernel.
	Targets []string `json:"targets,omitempty"`
	// Other is another cluster of the same nodes that went on, as this one did: neither
	// does anything before a person has chosen.
	Other *Half `json:"other,omitempty"`
	// Since is when a person made this incarnation; zero: an arbiter gave it, or nobody.
	Since time.Time `json:"since,omitzero"`
	// Rollback has the operator's choices for a forced quorum, until the log has been rewritten.
	Rollback api.RollbackOptions `json:"rollback,omitzero"`
}

// Rival is a member that is out because a log was recovered without it.
type Rival struct {
	Node     string `json:"node"`
	Reason   string `json:"reason"`
	Operator string `json:"operator,omitempty"` // who says that it was reset; empty: it is to be fenced
}

// File is the file.
type File struct {
	path    string
	writing sync.Mutex // held over the disk, which leases must not wait for
	// sealing reports that the file gets the arbiter's secret sealed. writing guards it.
	sealing bool
	mu      sync.Mutex
	s       Standing
	// later is a later incarnation of the cluster that this process heard of before it
	// opened its log. Not on disk.
	later *Later
}

func standingPath(dataDir string) string { return filepath.Join(dataDir, "standing.json") }

// Load reads the standing of the node whose data lies in dataDir.
func Load(dataDir string) (*File, error) {
	f := &File{path: standingPath(dataDir)}
	b, err := os.ReadFile(f.path)
	if errors.Is(err, os.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the standing of this node: %w", err)
	}
	var stored storedStanding
	if err := json.Unmarshal(b, &stored); err != nil {
		return nil, fmt.Errorf("read the standing of this node: %s: %w", f.path, err)
	}
	f.decode(&stored)
	return f, nil
}

// Get is the standing as it is on disk.
func (f *File) Get() Standing {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.s
	s.Evict, s.Targets = slices.Clone(s.Evict), slices.Clone(s.Targets)
	return s
}

// ErrDecided is a decision that came too late: something else was decided meanwhile.
var ErrDecided = errors.New("this node's part in the cluster was decided otherwise meanwhile")

// Decide is Update if the node stands as was. Races, the word of an operator and what other
// nodes say are judged beside each other, and take seconds: none may undo what another one
// has written down.
func (f *File) Decide(was race.State, fn func(*Standing)) error {
	decided := false
	err := f.Update(func(s *Standing) {
		if decided = s.State != was; !decided {
			fn(s)
		}
	})
	if err == nil && decided {
		return ErrDecided
	}
	return err
}

// Update changes the file and then what get gives.
func (f *File) Update(fn func(*Standing)) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	s := f.Get()
	fn(&s)
	return f.write(s)
}

// write stores s. The caller holds f.writing.
func (f *File) write(s Standing) error {
	stored, err := f.encode(s)
	if err != nil {
		return fmt.Errorf("save the standing of this node: %w", err)
	}
	b, err := json.MarshalIndent(stored, "", "  ")
	if err != nil {
		return fmt.Errorf("save the standing of this node: %w", err)
	}
	if err := durable.WriteFile(f.path, append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("save the standing of this node: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.s = s
	return nil
}

// Rival tells whether node is to be evicted before it may get a lease.
func (f *File) Rival(node string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.s.Evict, func(r Rival) bool { return r.Node == node })
}

// Hear notes a later incarnation of the cluster, or with nil that it is dealt with.
func (f *File) Hear(n *Later) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.later = n
}

// Heard is what Hear noted last, nil for nothing.
func (f *File) Heard() *Later {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.later
}

// Forget is for a node that is no member any more; the file is gone already.
func (f *File) Forget() {
	f.writing.Lock()
	defer f.writing.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.s, f.sealing = Standing{}, false
}
