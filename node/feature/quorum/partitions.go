// Package quorum configures voting and handles network partitions. It covers the arbiter and the
// desired number of voters, the tiebreak between two voters, forced quorum, and the detection of
// split brain when two partitions reconnect. The persistent state is in voters.Standing. To switch
// to another Raft log, the control process reopens the member.
package quorum

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Member is the view that Partitions has of the control process in which it runs.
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
	ReopenForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error)
}

// Partitions runs a member's tiebreaks, forced quorum and split-brain detection.
type Partitions struct {
	feature.Deps
	member   Member
	rules    detect.Config
	newer    LaterIncarnations
	probe    *Prober
	readOnly bool // Raft was opened read-only

	// rivalQuorums tracks the nodes that report a quorum in another history of the cluster.
	rivalQuorums status.FailureTracker
	// noted is when NoteLeased last wrote its file. Only the goroutine that calls NoteLeased uses
	// it.
	noted env.Boot
	// written is the result of NoteWrites, or nil.
	written atomic.Pointer[time.Time]
	// answers holds the responses to the latest round of probes, or nil.
	answers atomic.Pointer[map[string]Answer]

	mu struct {
		sync.Mutex
		cleared bool              // the arbiter has confirmed that this node may run alone
		why     string            // what the tiebreak is waiting for
		callers map[string]caller // by node name
	}
}

// NewPartitions returns the Partitions of a member. The argument newer delivers the reports of the
// cluster port, and readOnly states whether Raft was opened read-only.
func NewPartitions(deps feature.Deps, member Member, rules detect.Config, newer LaterIncarnations, readOnly bool) *Partitions {
	pa := &Partitions{Deps: deps, member: member, rules: rules, newer: newer, readOnly: readOnly}
	pa.probe = &Prober{Files: deps.Keys.Files, Now: deps.Clock.Wall, Life: deps.Life(), Address: pa.probeAddress}
	return pa
}

// Feature returns the routes and loops of tiebreaks, forced quorum and split-brain detection.
func (pa *Partitions) Feature() feature.Feature {
	return feature.Feature{Routes: pa.routes,
		Loops: feature.Loops(pa.runTiebreaks, pa.detectSplitBrain)}
}

// probeAddress returns the API address at which this node wants to be probed in return, or "".
func (pa *Partitions) probeAddress() (address string) {
	pa.Cluster().Read(func(v machines.View) {
		if rec, known := v.Members.Get(pa.Keys.Files.ID.Name); known {
			address = rec.Addresses.API
		}
	})
	return address
}

// LaterIncarnations delivers reports that the cluster is in a later incarnation than this node.
type LaterIncarnations chan voters.LaterIncarnation

// Report queues a report that node is in the later cluster incarnation life. The cluster port calls
// it, so it must not block.
func (n LaterIncarnations) Report(node string, life uint64) {
	n.send(voters.LaterIncarnation{Node: node, Life: life})
}

func (n LaterIncarnations) send(later voters.LaterIncarnation) {
	select {
	case n <- later:
	default: // the report is repeated with the next stream
	}
}

// ArbiterConfirmed reports whether the arbiter has confirmed that this node may run alone.
func (pa *Partitions) ArbiterConfirmed() bool {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	return pa.mu.cleared
}

// TiebreakStatus returns a human-readable description of what the tiebreak is waiting for.
func (pa *Partitions) TiebreakStatus() string {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	return pa.mu.why
}

// PathLog is the route on which a node reports its history to any node that ever belonged to the
// cluster.
const PathLog = "/v1/cluster/log"

// routes registers the handlers for forced quorum and for PathLog. This node handles the requests
// itself and does not forward them, because there is no leader.
func (pa *Partitions) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, api.RoutePlanForcedQuorum, pa.forcePlan)
	httpapi.Direct(mux, api.RouteForceQuorum, pa.force)
	httpapi.Direct(mux, routeLog, pa.logState)
}
