// Package join manages cluster membership: join tokens, nodes that join and leave, and readmission
// after an eviction. It runs on every member, because each node requests its own admission.
package join

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// Joins admits and removes nodes.
type Joins struct {
	localnode.Base
	Context  context.Context // canceled when the member is closed
	ID       *identity.Keeper
	Raft     *raftlog.Node
	Table    *lease.Table
	Lead     *leader.Leader
	Votes    *voters.Votes
	Standing *voters.File
	Keys     *keyring.Ring
	Accounts *targets.Accounts
	Fences   *fencing.Fences
	Admin    *volumes.Admin
	Picture  func(ctx context.Context) status.View
	// Admitting is held while a node is being admitted or removed.
	Admitting *sync.Mutex

	BootID     string                   // of the running kernel
	Control    uint64                   // incarnation of this control process
	Life       func() uint64            // incarnation of the cluster
	Advertised func() members.Addresses // this node's advertised addresses
	Guard      func() *httpapi.Guard    // protects the API port
	Stopped    func() bool              // reports an absence due only to a clean stop
	Gone       func(why string)         // called when this node is no longer a member
	Anew       func()                   // requests that the member be reopened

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

// These paths are used between nodes, not by users.
const (
	PathJoin    = "/v1/cluster/join"
	PathAdmit   = "/v1/cluster/admit"
	PathLeaving = "/v1/cluster/leaving"
)

// NodeRoutes lists this package's routes between nodes.
var NodeRoutes = []api.Route{
	{Method: "POST", Path: PathJoin, Who: api.ForAnyone, In: Request{}, Out: Reply{}, Text: "authenticated by the join token in the request"},
	{Method: "POST", Path: PathAdmit, Who: api.ForApplicants, In: admission{}, Out: admitted{}},
	{Method: "POST", Path: PathLeaving, Who: api.ForItself, In: leaveRequest{}, Out: api.Done{}},
	{Method: "POST", Path: pathStopping, Who: api.ForItself, In: stopping{}, Out: stoppedIn{}},
	{Method: "POST", Path: pathStopped, Who: api.ForItself, In: admission{}, Out: api.Done{}},
}

// Routes registers the handlers for nodes, join tokens and membership changes.
func (jo *Joins) Routes(mux *httpapi.Router) {
	feature.ReadList(jo.Picture, mux, api.PathNodes, "NodeList", status.Nodes)
	mux.Read(api.PathNodes+"/{name}", jo.getNode)
	mux.Change("DELETE "+api.PathNodes+"/{name}", jo.nodeRemove)
	mux.Handle("POST "+api.PathLeave, httpapi.Handler(jo.leave))

	mux.Read(api.PathTokens, jo.getTokens)
	mux.Change("POST "+api.PathTokens, jo.tokenCreate)
	mux.Change("DELETE "+api.PathTokens+"/{id}", jo.tokenRevoke)

	mux.Handle("POST "+PathJoin, jo.greet(mux.OnLeader(false, httpapi.Handler(jo.clusterJoin))))
	mux.Change("POST "+PathAdmit, jo.Admit)
	mux.Change("POST "+PathLeaving, jo.Leaving)
	mux.Change("POST "+pathStopping, jo.stoppingHere)
	mux.Change("POST "+pathStopped, jo.stoppedHere)
}

// Heard records a lease request that this node has received, whether or not it is the leader.
func (jo *Joins) Heard(r lease.Renewal) {
	rec, _ := jo.Record(r.Node)
	jo.adm.renewed(&rec, &r, jo.Clock.Now())
}

// Doubled reports whether more than one machine is running under the name of node.
func (jo *Joins) Doubled(node string) bool { return len(jo.refusals().Doubles[node]) > 0 }

// Granted records that the leader has renewed this node's lease.
func (jo *Joins) Granted() {
	jo.mu.Lock()
	jo.mu.denied, jo.mu.unknownTo, jo.mu.unknownSince = "", "", 0
	jo.mu.Unlock()
	jo.reopenIfCopy()
}
