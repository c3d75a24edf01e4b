// Package quorum configures voting and handles network partitions. It covers the arbiter and the
// desired number of voters, the tiebreak between two voters, forced quorum, and the detection of
// split brain when two partitions reconnect. The persistent state is in voters.Standing. To switch
// to another Raft log, the control process reopens the member.
package quorum

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// Halves runs a member's tiebreaks, forced quorum and split-brain detection.
type Halves struct {
	localnode.Base
	Raft     *raftlog.Node
	Lead     *leader.Leader
	Votes    *voters.Votes
	Standing *voters.File
	Rules    detect.Config
	Newer    News
	Probe    *Prober
	// Signers returns identity.Identity.Signers.
	Signers  func() []identity.Signer
	ReadOnly bool // Raft was opened read-only

	Life func() uint64 // incarnation of the cluster
	// Asked returns the time at which the most recently granted lease was requested.
	Asked  func() env.Boot
	Leased func() bool // reports whether this process has ever held a lease
	// MayBeCopy reports whether this machine may be a clone of the member. A clone must not claim
	// the arbiter.
	MayBeCopy func() bool
	// Apart reports whether I/O is suspended because of split brain; see voters.Standing.Other.
	Apart func() bool
	// Shut suspends all I/O on this node. It reports whether I/O was already suspended.
	Shut func() (was bool)
	// Anew requests that the control process reopen this member.
	Anew func()
	// Forced reopens the member after a forced quorum, and waits until the member is the leader in
	// the cluster incarnation life.
	Forced func(ctx context.Context, life uint64, p api.ForcePlan) (any, error)

	// lives tracks the nodes that report a quorum in another history of the cluster.
	lives status.Spells
	// noted is when NoteLeased last wrote its file. Only the goroutine that calls NoteLeased uses
	// it.
	noted env.Boot

	mu struct {
		sync.Mutex
		cleared bool              // the arbiter has confirmed that this node may run alone
		why     string            // what the tiebreak is waiting for
		callers map[string]caller // by node name
	}
}

// News delivers reports that the cluster is in a later incarnation than this node.
type News chan voters.Later

// Hear queues a report that node is in the later cluster incarnation life. The cluster port calls
// it, so it must not block.
func (n News) Hear(node string, life uint64) { n.send(voters.Later{Node: node, Life: life}) }

func (n News) send(later voters.Later) {
	select {
	case n <- later:
	default: // the report is repeated with the next stream
	}
}

// Cleared reports whether the arbiter has confirmed that this node may run alone.
func (ha *Halves) Cleared() bool {
	ha.mu.Lock()
	defer ha.mu.Unlock()
	return ha.mu.cleared
}

// Why returns a human-readable description of what the tiebreak is waiting for.
func (ha *Halves) Why() string {
	ha.mu.Lock()
	defer ha.mu.Unlock()
	return ha.mu.why
}

// PathLog is the route on which a node reports its history to any node that ever belonged to the
// cluster.
const PathLog = "/v1/cluster/log"

// NodeRoutes lists the node-to-node routes of this package.
var NodeRoutes = []api.Route{
	{Method: "GET", Path: PathLog, Who: api.ForItself, Out: voters.Log{},
		Text: "also for removed nodes, retired keys and other incarnations of the cluster"},
}

// Routes registers the handlers for forced quorum and for PathLog. This node handles the requests
// itself and does not forward them, because there is no leader.
func (ha *Halves) Routes(mux *httpapi.Router) {
	mux.Handle("GET "+api.PathForce, httpapi.Handler(ha.forcePlan))
	mux.Handle("POST "+api.PathForce, httpapi.Handler(ha.force))
	mux.Handle("GET "+PathLog, httpapi.Handler(ha.logState))
}
