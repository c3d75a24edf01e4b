// Package join manages cluster membership: join tokens, nodes that join and leave, and readmission
// after an eviction. It runs on every member, because each node requests its own admission.
package join

import (
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// Member is the view that Joins has of the control process in which it runs.
type Member interface {
	// ControlIncarnation returns the incarnation of the control process.
	ControlIncarnation() uint64
	// Advertised returns the addresses at which other nodes reach this node.
	Advertised() members.Addresses
	// Guard returns the guard that protects the API port.
	Guard() *httpapi.Guard
	// StoppedCleanly reports whether this node was absent only because of a clean stop.
	StoppedCleanly() bool
	// EndMembership tells the control process that this node is no longer a member.
	EndMembership(why string)
	// Reopen requests that the control process close the member and open it again.
	Reopen()
}

// Joins admits and removes nodes.
type Joins struct {
	feature.Deps
	// RefuseLeave returns an error if another feature needs a node that leaves without --force. It may be nil.
	RefuseLeave func(node string) error

	member    Member
	accounts  *targets.Accounts
	fences    *fencing.Fences
	primaries *volumes.Primaries
	replicas  *volumes.Replicas
	// admitting is held while a node is being admitted or removed.
	admitting *sync.Mutex

	stopped atomic.Bool // see HasStopped
	adm     admissions
	mu      struct {
		sync.Mutex
		asking bool   // an admission request is in progress
		denied string // last logged reason for a refused lease; "" once it is granted
		// refusedIn is the epoch of the leader whose lease refusal triggered the admission request.
		refusedIn uint64
		// unknownTo is a peer that does not know this node, and unknownSince is when a peer first
		// reported that. A granted lease resets both.
		unknownTo    string
		unknownSince env.Boot
	}
}

// New returns the Joins of a member. Admissions share a lock with the key rotations of deps.Keys.
func New(deps feature.Deps, member Member, accounts *targets.Accounts, fences *fencing.Fences,
	primaries *volumes.Primaries, replicas *volumes.Replicas) *Joins {
	return &Joins{Deps: deps, member: member, accounts: accounts, fences: fences, primaries: primaries, replicas: replicas,
		admitting: deps.Keys.Admitting}
}

// Feature returns the routes, leader tasks and node report that manage the membership.
func (jo *Joins) Feature() feature.Feature {
	return feature.Feature{
		Routes: jo.routes,
		LeaderTasks: []leader.Task{
			jo.InfrequentTask("delete the records of node clones that are powered off", jo.forgetDiskClones),
			jo.InfrequentTask("record node clones", jo.recordClones),
		},
		Name:       ProcessReport,
		NodeReport: func() any { return jo.member.ControlIncarnation() },
	}
}

// These paths are used between nodes, not by users.
const (
	PathJoin    = "/v1/cluster/join"
	PathCheck   = "/v1/cluster/join-check"
	PathAdmit   = "/v1/cluster/admit"
	PathLeaving = "/v1/cluster/leaving"
)

// routes registers the handlers for nodes, join tokens and membership changes.
func (jo *Joins) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListNodes, jo.listNodes)
	httpapi.Read(mux, api.RouteGetNode, jo.getNode)
	httpapi.Change(mux, api.RouteRemoveNode, jo.nodeRemove)
	httpapi.Change(mux, api.RouteReplaceNode, jo.nodeReplace)
	httpapi.Direct(mux, api.RouteLeave, jo.leave)

	httpapi.Read(mux, api.RouteListTokens, jo.getTokens)
	httpapi.Change(mux, api.RouteCreateToken, jo.tokenCreate)
	httpapi.Change(mux, api.RouteRevokeToken, jo.tokenRevoke)

	httpapi.Dispatch(mux, RouteCheck, jo.placeCheck, jo.check)
	httpapi.Dispatch(mux, RouteJoin, jo.exemptValidTokens, jo.clusterJoin)
	httpapi.Change(mux, routeAdmit, jo.handleAdmit)
	httpapi.Change(mux, routeLeaving, jo.Leaving)
	httpapi.Change(mux, routeStopping, jo.handleStopping)
	httpapi.Change(mux, routeStopped, jo.handleStopped)
}

// NoteLeaseRequest records a lease request that this node has received, whether or not it is the
// leader.
func (jo *Joins) NoteLeaseRequest(r lease.Renewal) {
	rec, _ := jo.Record(r.Node)
	jo.adm.renewed(&rec, &r, jo.Clock.Now())
}

// Rebooted reports whether a kernel other than the one with bootID is requesting a lease or
// admission as node, and has not been refused as a clone.
func (jo *Joins) Rebooted(node, bootID string) bool {
	return jo.adm.hasSuccessor(node, bootID, jo.Clock.Now(), 2*jo.Config.Times().TTL)
}

// HasClone reports whether more than one machine is running under the name of node.
func (jo *Joins) HasClone(node string) bool { return len(jo.refusals().Doubles[node]) > 0 }

// Granted records that the leader has renewed this node's lease.
func (jo *Joins) Granted() {
	jo.mu.Lock()
	jo.mu.denied, jo.mu.unknownTo, jo.mu.unknownSince = "", "", 0
	jo.mu.Unlock()
	jo.reopenIfClone()
}
