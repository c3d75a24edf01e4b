// Package claims keeps one claim for each GFS2 disk in the cluster state, and takes a filesystem out
// of service when an error in it has crashed a host (SAFETY §5.20 to §5.23).
//
// A tool or the mount helper requests its claim through the API, and the locks worker requests the
// claim of every mount before the kernel joins a lockspace. On each node, a keeper compares the
// node's claims with its processes and mounts.
package claims

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/kernel/netconsole"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// pathChange is the route through which a node sends a change to the leader.
const pathChange = "/v1/cluster/disk-claim"

// releaseWait is how long a request waits for a conflicting claim to end. It covers the time that
// another node's keeper needs to notice an unmount.
const releaseWait = 6 * activeInterval

// change holds exactly one command.
type change struct {
	Take    *lockspace.Take    `json:"take,omitempty"`
	Release *lockspace.Release `json:"release,omitempty"`
	Fail    *lockspace.Fail    `json:"fail,omitempty"`
}

// Claims is the feature's state on one node.
type Claims struct {
	feature.Deps
	root    string // root is "/" except in tests.
	crashes chan crash
	parser  netconsole.Parser

	mu         sync.Mutex // guards the fields below
	unrecorded []lockspace.Failure
	consoleErr string
}

// New returns the feature's state for a control process.
func New(deps feature.Deps) *Claims {
	return &Claims{Deps: deps, root: "/", crashes: make(chan crash, 16)}
}

// Feature returns the feature of the control process.
func (cl *Claims) Feature() feature.Feature {
	return feature.Feature{
		Routes:         cl.routes,
		WorkerRequests: feature.All(cl.claimForWorker, ipc.LocksClaim),
		Loops:          feature.Loops(newKeeper(cl).run, cl.recordCrashes, cl.prepareForCrashes),
		Name:           reportKey,
		NodeReport:     cl.report,
		Problems:       cl.problems,
		LeaderTasks:    []leader.Task{cl.InfrequentTask("forget the failures of erased filesystems", cl.forgetErased)},
	}
}

// routeChange takes or releases a claim of the calling node, or takes a filesystem out of service.
var routeChange = httpapi.NodeRoute[change, api.Done]("POST", pathChange, api.ForMembers)

func (cl *Claims) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, api.RouteClaimDisk, func(ctx context.Context, _ api.Principal, q api.DiskClaim) (api.Done, error) {
		// The keeper would release the claim at once, and the caller would write without it.
		if holders, err := diskclaim.List[api.DiskClaim](cl.Config.RunDir); err != nil || !holders[q.ID].Running {
			return api.Done{}, cmp.Or[error](err, api.Errorf(api.CodeUsage, "", "no process has registered claim %.40q in %s", q.ID, cl.Config.RunDir))
		}
		return api.Done{}, cl.send(ctx, change{Take: cl.ownTake(&q)})
	})
	httpapi.Direct(mux, api.RouteReleaseDiskClaim, func(ctx context.Context, _ api.Principal, req api.DiskClaimRelease) (api.Done, error) {
		return api.Done{}, cl.send(ctx, change{Release: &lockspace.Release{Node: cl.Self().Node, ID: req.ID,
			Sound: req.Sound}})
	})
	httpapi.Change(mux, api.RouteResumeFilesystem, cl.resume)
	httpapi.Direct(mux, routeChange, func(ctx context.Context, _ api.Principal, c change) (api.Done, error) {
		return api.Done{}, cl.commit(ctx, httpapi.CallerOf(ctx).ID.Name, c)
	})
}

func takeOf(q *api.DiskClaim, incarnation uint64) *lockspace.Take {
	return &lockspace.Take{Incarnation: incarnation, Confirmed: q.Confirmed, Claim: lockspace.Claim{ID: q.ID,
		Kind: lockspace.ClaimKind(q.Kind), Holder: q.Holder, Device: q.Device, Table: q.Table,
		Disk: lockspace.Disk{UUID: q.UUID, WWIDs: q.WWIDs, Part: q.Part, Image: q.Image}}}
}

// ownTake returns the command for a claim of this node. A fence can revoke only the kernel's own
// sessions, and neither the built-in initiator nor a disk that a hypervisor passes through.
func (cl *Claims) ownTake(q *api.DiskClaim) *lockspace.Take {
	c := takeOf(q, cl.Self().Incarnation)
	if q.Device != "" && kernelstate.OnOwnSessions(q.Device) {
		logins, err := kernelstate.Logins(cl.root)
		self, _ := cl.Record(cl.Self().Node)
		c.Claim.Revocable = err == nil && namesRecorded(&self, cl.Storage(), logins)
	}
	return c
}

// namesRecorded reports whether a node's record has the initiator names of all of its logins to this
// cluster. A fence revokes only those names, and the record lags behind a new login.
func namesRecorded(node *members.Record, st *storage.State, logins []kernelstate.Login) bool {
	return !slices.ContainsFunc(logins, func(l kernelstate.Login) bool {
		return st.Targets[strings.ToLower(l.Target)] != nil && l.Initiator != iscsi.NormalizeName(node.InitiatorName) &&
			!slices.Contains(node.OtherInitiators, l.Initiator)
	})
}

// claimForWorker takes the claim of a mount that is about to join a lockspace.
func (cl *Claims) claimForWorker(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.ClaimRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	err := cl.commit(ctx, from, change{Take: takeOf(&b.Claim, b.Incarnation)})
	return cl.Cluster().Index(), err
}

// send has the leader commit a change of this node.
func (cl *Claims) send(ctx context.Context, c change) error {
	p, us := cl.Leader()
	if us {
		return cl.commit(ctx, cl.Self().Node, c)
	}
	if p.API == "" {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "this node does not know of a leader")
	}
	ctx, cancel := context.WithTimeout(ctx, releaseWait+cl.Config.Times().TTL)
	defer cancel()
	_, err := api.Call(ctx, cl.Client(p), routeChange, c)
	return err
}

// commit applies the change of a node on the leader.
func (cl *Claims) commit(ctx context.Context, node string, c change) error {
	switch {
	case c.Take != nil:
		c.Take.Claim.Node = node
		c.Take.Claim.Disk.Served = served(cl.Storage(), c.Take.Claim.Disk.WWIDs)
		member, _ := cl.Record(node) // only hosts report their initiator names
		c.Take.Claim.Revocable = c.Take.Claim.Revocable && c.Take.Claim.Disk.Served && member.Roles.Host
		cl.awaitRelease(ctx, c.Take)
		return cl.apply(ctx, *c.Take)
	case c.Release != nil:
		c.Release.Node = node
		return cl.apply(ctx, *c.Release)
	case c.Fail != nil:
		return cl.fail(ctx, c.Fail)
	}
	return api.Errorf(api.CodeUsage, "", "the request contains no change")
}

func (cl *Claims) apply(ctx context.Context, c fsm.Command) error {
	res, err := cl.Apply(ctx, c)
	if err = cmp.Or(err, res.Err); err != nil {
		return httpapi.Error(localnode.NoLeader(err))
	}
	cl.Log.Debug("disk claims changed", zap.Any("change", c))
	return nil
}

// awaitRelease waits a moment for the claims that conflict with c to end.
func (cl *Claims) awaitRelease(ctx context.Context, c *lockspace.Take) {
	for end := cl.Clock.Now().Add(releaseWait); cl.Clock.Now() < end; {
		var refusal error
		cl.Cluster().Read(func(v machines.View) { refusal = v.Locks.Refusal(c) })
		if refusal == nil || cl.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// volumeOf returns the volume with a WWID, or nil.
func volumeOf(st *storage.State, wwid string) *storage.Volume {
	naa, _ := strings.CutPrefix(wwid, "naa.")
	for _, v := range st.Volumes {
		if v.Identity.NAA == naa {
			return v
		}
	}
	return nil
}

// served reports whether wwids is not empty and this cluster's targets serve all of them.
func served(st *storage.State, wwids []string) bool {
	return len(wwids) > 0 && !slices.ContainsFunc(wwids, func(id string) bool { return volumeOf(st, id) == nil })
}
