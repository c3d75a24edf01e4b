package placement

import (
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/referee"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// pathsMaxAge is how long IsolationGuard reuses the paths, because all volumes of a node ask at once.
const pathsMaxAge = 100 * time.Millisecond

// IsolationGuard lets the replicas that still have a working network continue, instead of a replica that
// is cut off (SAFETY §1.55). The zero value is ready for use, and the guard is safe for concurrent use.
type IsolationGuard struct {
	referee referee.Referee

	mu    sync.Mutex
	paths *Paths
	built env.Boot
}

// Check returns an error if the replica on the node from, which seems to be cut off, must wait before it
// changes the configuration of v to next. The replica then repeats its request. running reports whether
// a node's storage worker is running, and paths returns the current paths.
func (g *IsolationGuard) Check(now env.Boot, v *storage.Volume, from string, next *replica.Config,
	running func(node string) bool, paths func() *Paths) error {
	c := &v.Config
	if next.Epoch != c.Epoch+1 {
		return nil // the state machine detects the conflict or the repetition
	}
	q := referee.Request{Volume: c.UUID, From: from, Primary: from == c.Primary}
	for _, node := range c.ISR {
		if node != from && (node == c.Primary || !next.InSync(node)) && running(node) {
			q.Rivals = append(q.Rivals, node)
		}
	}
	q.Needed = func() bool {
		if next.BelowMinimum() && len(q.Rivals) >= c.MinInSync {
			return false // no host could write to this primary
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.paths == nil || now.Sub(g.built) > pathsMaxAge {
			g.paths, g.built = paths(), now
		}
		return !slices.ContainsFunc(q.Rivals, func(node string) bool { return len(g.paths.Consider(v, node).Stranded) == 0 })
	}
	if g.referee.Admit(now, q) {
		return nil
	}
	return api.Errorf(api.CodeConflict, "", "change volume %s: delayed, because %s seems to be cut off from the "+
		"replication network and another replica can continue", v.Name, from)
}
