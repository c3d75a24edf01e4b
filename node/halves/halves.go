// Package halves is what a member does where its cluster parts: the race of two voters for the
// arbiter, a quorum by force, and two clusters that meet again. What must not be forgotten of it
// is in quorum.Standing; control opens the member anew over another log.
package halves

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/identity"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/quorum"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Halves is a member's part in races and halves.
type Halves struct {
	host.Base
	Raft     *raftlog.Node
	Lead     *leader.Leader
	Votes    *quorum.Votes
	Standing *quorum.File
	Rules    detect.Config
	Newer    News
	Probe    *Prober
	// Signers returns identity.Identity.Signers.
	Signers  func() []identity.Signer
	ReadOnly bool // Raft is opened to be read only

	Life func() uint64 // incarnation of the cluster
	// Asked is when the newest lease that was granted was asked for.
	Asked  func() env.Boot
	Leased func() bool // this process has held a lease
	// MayBeCopy reports whether this machine may be a copy of the member, which must not claim the arbiter.
	MayBeCopy func() bool
	Apart     func() bool // nothing is served; see quorum.Standing.Other
	// Shut has nothing served any more. It tells whether that was so already.
	Shut func() (was bool)
	// Anew has this member opened anew.
	Anew func()
	// Forced has it opened anew after a quorum by force, and waits until it leads in life.
	Forced func(ctx context.Context, life uint64, p api.ForcePlan) (any, error)

	lives status.Spells // of nodes that have a quorum in an earlier incarnation of the cluster
	noted env.Boot      // NoteLeased, of the goroutine that calls it

	mu struct {
		sync.Mutex
		cleared bool              // the arbiter has confirmed that this node goes on alone
		why     string            // what a race waits for
		callers map[string]caller // by node name
	}
}

// News are later incarnations of the cluster that this node has heard of.
type News chan quorum.Later

// Hear is told by the cluster port; it must not wait.
func (n News) Hear(node string, life uint64) { n.send(quorum.Later{Node: node, Life: life}) }

func (n News) send(later quorum.Later) {
	select {
	case n <- later:
	default: // it is told again with the next stream
	}
}

// Cleared tells whether the arbiter has confirmed that this node goes on alone.
func (ha *Halves) Cleared() bool {
	ha.mu.Lock()
	defer ha.mu.Unlock()
	return ha.mu.cleared
}

// Why is what a race waits for, for people.
func (ha *Halves) Why() string {
	ha.mu.Lock()
	defer ha.mu.Unlock()
	return ha.mu.why
}

// PathLog reports the history of a node to every node that ever belonged to the cluster.
const PathLog = "/v1/cluster/log"

// NodeRoutes are what nodes ask of each other.
var NodeRoutes = []api.Route{
	{Method: "GET", Path: PathLog, Who: api.ForItself, Out: quorum.Log{},
		Text: "also for removed nodes, retired keys and other incarnations of the cluster"},
}

// Routes are the handlers of a quorum by force. They are asked of this node and no other: there
// is no leader.
func (ha *Halves) Routes(mux *web.Router) {
	mux.Handle("GET "+api.PathForce, web.Handler(ha.forcePlan))
	mux.Handle("POST "+api.PathForce, web.Handler(ha.force))
	mux.Handle("GET "+PathLog, web.Handler(ha.logState))
}
