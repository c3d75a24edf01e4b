// Package joins is who may be a member: tokens, nodes that join and leave, and those that ask to be
// let in again after they were evicted. It runs on every member, since each asks for itself.
package joins

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/accounts"
	"github.com/blockhouse-san/blockhouse/node/admin"
	"github.com/blockhouse-san/blockhouse/node/fences"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/identity"
	"github.com/blockhouse-san/blockhouse/node/keyring"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/part"
	"github.com/blockhouse-san/blockhouse/node/quorum"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/strangers"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Joins lets nodes in and out.
type Joins struct {
	host.Base
	Context  context.Context // ends with the control process
	ID       *identity.Keeper
	Raft     *raftlog.Node
	Table    *lease.Table
	Lead     *leader.Leader
	Votes    *quorum.Votes
	Standing *quorum.File
	Keys     *keyring.Ring
	Accounts *accounts.Accounts
	Fences   *fences.Fences
	Admin    *admin.Admin
	Picture  func(ctx context.Context) status.Picture
	// Admitting is held while somebody is let in, or out.
	Admitting *sync.Mutex

	BootID     string                   // of the kernel that runs here
	Control    uint64                   // number of this control process
	Life       func() uint64            // incarnation of the cluster
	Advertised func() members.Addresses // where others reach this node
	Guard      func() *strangers.Guard  // of the API's port
	Stopped    func() bool              // this node was away only because it was stopped
	Gone       func(why string)         // it is no member any more
	Anew       func()                   // it is to be opened anew

	stopped atomic.Bool // HasStopped
	adm     admissions
	mu      struct {
		sync.Mutex
		asking bool   // an admission is under way
		denied string // why the leader renews no lease, as the log has it; "" while it does
		// refusedIn is the epoch in which the leader was that refused the lease before it.
		refusedIn uint64
		// unknownTo is a peer that does not know this node, and unknownSince is when the first
		// peer said so. A lease resets both.
		unknownTo    string
		unknownSince env.Boot
	}
}

// Paths between nodes; not for users.
const (
	PathJoin    = "/v1/cluster/join"
	PathAdmit   = "/v1/cluster/admit"
	PathLeaving = "/v1/cluster/leaving"
)

// NodeRoutes are what nodes ask of each other.
var NodeRoutes = []api.Route{
	{Method: "POST", Path: PathJoin, Who: api.ForAnyone, In: Request{}, Out: Reply{}, Text: "the token in it is judged"},
	{Method: "POST", Path: PathAdmit, Who: api.ForApplicants, In: admission{}, Out: admitted{}},
	{Method: "POST", Path: PathLeaving, Who: api.ForItself, In: leaveRequest{}, Out: api.Done{}},
	{Method: "POST", Path: pathStopping, Who: api.ForItself, In: stopping{}, Out: stoppedIn{}},
	{Method: "POST", Path: pathStopped, Who: api.ForItself, In: admission{}, Out: api.Done{}},
}

// Routes are the handlers of members and of what makes them.
func (jo *Joins) Routes(mux *web.Router) {
	part.ReadList(jo.Picture, mux, api.PathNodes, "NodeList", status.Nodes)
	mux.Read(api.PathNodes+"/{name}", jo.getNode)
	mux.Change("DELETE "+api.PathNodes+"/{name}", jo.nodeRemove)
	mux.Handle("POST "+api.PathLeave, web.Handler(jo.leave))

	mux.Read(api.PathTokens, jo.getTokens)
	mux.Change("POST "+api.PathTokens, jo.tokenCreate)
	mux.Change("DELETE "+api.PathTokens+"/{id}", jo.tokenRevoke)

	mux.Handle("POST "+PathJoin, jo.greet(mux.OnLeader(false, web.Handler(jo.clusterJoin))))
	mux.Change("POST "+PathAdmit, jo.Admit)
	mux.Change("POST "+PathLeaving, jo.Leaving)
	mux.Change("POST "+pathStopping, jo.stoppingHere)
	mux.Change("POST "+pathStopped, jo.stoppedHere)
}

// Heard notes who asks this node for a lease, whether it leads or not.
func (jo *Joins) Heard(r lease.Renewal) {
	rec, _ := jo.Record(r.Node)
	jo.adm.renewed(&rec, &r, jo.Clock.Now())
}

// Doubled tells whether more than one machine runs in the name of a node.
func (jo *Joins) Doubled(node string) bool { return len(jo.refusals().Doubles[node]) > 0 }

// Granted notes that the leader renews the lease of this node.
func (jo *Joins) Granted() {
	jo.mu.Lock()
	jo.mu.denied, jo.mu.unknownTo, jo.mu.unknownSince = "", "", 0
	jo.mu.Unlock()
	jo.reopenIfCopy()
}
