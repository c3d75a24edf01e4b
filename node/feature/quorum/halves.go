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
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Member is the view that Halves has of the control process in which it runs.
type Member interface {
	// Signers returns identity.Identity.Signers.
	Signers() []identity.Signer
	// LeaseRequestedAt returns the time at which the most recently granted lease was requested.
	LeaseRequestedAt() env.Boot
	// HasHeldLease reports whether this process has ever held a lease.
	HasHeldLease() bool
	// MayBeClone reports whether this machine may be a clone of the member. A clone must not claim
	// the arbiter.
	MayBeClone() bool
	// Suspended reports whether I/O is suspended because of split brain; see voters.Standing.Other.
	Suspended() bool
	// Suspend suspends all I/O on this node. It reports whether I/O was already suspended.
	Suspend() (was bool)
	// Reopen requests that the control process close the member and open it again.
	Reopen()
	// ReopenForced reopens the member after a forced quorum, and waits until the member is the
	// leader in the cluster incarnation life.
	ReopenForced(ctx context.Context, life uint64, p api.ForcePlan) (any, error)
}

// Halves runs a member's tiebreaks, forced quorum and split-brain detection.
type Halves struct {
	feature.Deps
	member   Member
	rules    detect.Config
	newer    News
	probe    *Prober
	readOnly bool // Raft was opened read-only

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

// NewHalves returns the Halves of a member. The argument newer delivers the reports of the cluster
// port, and readOnly states whether Raft was opened read-only.
func NewHalves(deps feature.Deps, member Member, rules detect.Config, newer News, readOnly bool) *Halves {
	ha := &Halves{Deps: deps, member: member, rules: rules, newer: newer, readOnly: readOnly}
	ha.probe = &Prober{Files: deps.Keys.Files, Now: deps.Clock.Wall, Life: deps.Life(), Address: ha.probeAddress}
	return ha
}

// Feature returns the routes and loops of tiebreaks, forced quorum and split-brain detection.
func (ha *Halves) Feature() feature.Feature {
	return feature.Feature{Routes: ha.routes, NodeRoutes: nodeRoutes, Loops: feature.Loops(ha.runTiebreaks, ha.detectSplitBrain)}
}

// probeAddress returns the API address at which this node wants to be probed in return, or "".
func (ha *Halves) probeAddress() (address string) {
	ha.Cluster().Read(func(v machines.View) {
		if rec, known := v.Members.Get(ha.Keys.Files.ID.Name); known && v.Settings.Format() >= fsm.FormatWithRollbacks {
			address = rec.Addresses.API
		}
	})
	return address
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

// nodeRoutes lists the node-to-node routes of Halves.
var nodeRoutes = []api.Route{
	{Method: "GET", Path: PathLog, Who: api.ForItself, Out: voters.Log{},
		Text: "also for removed nodes, retired keys and other incarnations of the cluster"},
}

// routes registers the handlers for forced quorum and for PathLog. This node handles the requests
// itself and does not forward them, because there is no leader.
func (ha *Halves) routes(mux *httpapi.Router) {
	mux.Handle("GET "+api.PathForce, httpapi.Handler(ha.forcePlan))
	mux.Handle("POST "+api.PathForce, httpapi.Handler(ha.force))
	mux.Handle("GET "+PathLog, httpapi.Handler(ha.logState))
}
