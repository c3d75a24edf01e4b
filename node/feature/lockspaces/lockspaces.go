// Package lockspaces implements the lockspace feature of the control process. It commits the
// requests of locks workers to the Raft log, and lists lockspaces and their filesystems.
package lockspaces

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	dlm "github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// lockspaces holds the dependencies of the handlers.
type lockspaces struct {
	feature.Deps
	replaying  sync.Mutex // held from the check of a replay until it is committed
	initiators sync.Map   // the last ipc.LockspaceRequest with the initiators of each node
	mounts     mountWatch
	stranded   status.FailureTracker // the hosts that the leader is about to evict
	checked    env.Boot              // the last round of evictStranded
}

// New returns the lockspace feature for the control process.
func New(n feature.Deps) feature.Feature {
	lo := &lockspaces{Deps: n, mounts: mountWatch{root: "/", runDir: n.Config.RunDir}}
	return feature.Feature{Routes: lo.routes, WorkerRequests: feature.All(lo.handleRequest, kinds()...),
		Name: reportKey, NodeReport: lo.mounts.report, Loops: feature.Loops(lo.watchMounts, lo.endStuckShutdown),
		Problems: mountProblems,
		LeaderTasks: []leader.Task{
			n.InfrequentTask("evict hosts that have lost the disk of a shared filesystem", lo.evictStranded),
		}}
}

// handleRequest handles a request from a locks worker by committing it to the Raft log.
func (lo *lockspaces) handleRequest(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.LockspaceRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	kind := dlm.Kind(strings.TrimPrefix(q.Kind, ipc.Lockspace))
	cmd := (&dlm.Wish{Kind: kind, Space: b.Space, Seq: b.Seq, Why: b.Why}).Command(from, b.Incarnation)
	switch {
	case kind == dlm.Stopped:
		// The lockspace starts again once all members have stopped, so reject the report while a
		// former member may still use its locks.
		if node := lo.blockingNode(b.Space); node != "" {
			return 0, api.Errorf(api.CodeTimeout, "",
				"node %s may still be using its locks: its lease has not expired, or it must be reset first", node)
		}
	case kind == dlm.Join:
		var node string
		lo.Cluster().Read(func(v machines.View) { node = lo.Lead.UnfencedWriter(v, b.Space) })
		if node != "" {
			return 0, api.Errorf(api.CodeTimeout, "",
				"node %s is lost and may still be writing to the disks of lockspace %s: reset the node, "+
					"then confirm that with %s",
				node, b.Space, advice.Run("fence_manual %s", node))
		}
		if node = lo.Lead.UnreachableMember(from, b.Space); node != "" {
			return 0, api.Errorf(api.CodeTimeout, "clusteradm status",
				"node %s cannot join lockspace %s while its link to %s on the first cluster network is dead", from, b.Space, node)
		}
		if err := lo.recordProgramsBeforeJoin(ctx, from, b); err != nil {
			return 0, err
		}
	case cmd != nil:
	case q.Kind == ipc.LocksReplayed:
		return lo.recordReplay(ctx, from, b)
	case q.Kind == ipc.LocksLost:
		return lo.evictLockless(ctx, from, b)
	case q.Kind == ipc.LocksBeyond && b.Initiators != nil:
		return lo.recordInitiators(ctx, from, b, false)
	case q.Kind == ipc.LocksBeyond:
		return lo.recordForeignDisks(ctx, from, b)
	case q.Kind == ipc.LocksFenceAck:
		return lo.Cluster().Index(), lo.ackFence(ctx, from, b.Why)
	default:
		return 0, api.Errorf(api.CodeUsage, "", "unknown request %s: upgrade clusterd on the leader", q.Kind)
	}
	res, err := lo.Apply(ctx, cmd)
	if err == nil {
		err = res.Err
	}
	if err != nil {
		return 0, err
	}
	lo.Log.Info("lockspace request committed", zap.String("lockspace", b.Space), zap.String("peer", from),
		zap.String("what", q.Kind), zap.Uint64("change", b.Seq), zap.Uint64("index", res.Index))
	return res.Index, nil
}

// blockingNode returns a failed node that blocks the lockspace's change, because its lease has not
// expired or because it may still write to the disks. It returns "" if there is none.
func (lo *lockspaces) blockingNode(space string) (node string) {
	lo.Cluster().Read(func(v machines.View) {
		if sp := v.Locks.State().Spaces[space]; sp != nil {
			node = lo.Lead.UnexpiredLockHolder(v, sp)
		}
	})
	return node
}

// evictLockless evicts a node whose kernel has permanently stopped its lockspaces. Otherwise the
// locks that its filesystems hold would never be granted to another node (SAFETY §5).
func (lo *lockspaces) evictLockless(ctx context.Context, node string, b ipc.LockspaceRequest) (uint64, error) {
	rec, known := lo.Record(node)
	if !known || !rec.Active() || rec.Incarnation != b.Incarnation {
		return lo.Cluster().Index(), nil
	}
	res, err := lo.Lead.Evict(ctx, localnode.MemberOf(&rec), b.Why)
	return res.Index, err
}

// ackFence records the manual fence confirmation of an operator who ran dlm_tool fence_ack on the
// node from. The fenced node is given by its name or its DLM nodeid.
func (lo *lockspaces) ackFence(ctx context.Context, from, node string) error {
	lo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if strconv.Itoa(r.Index) == node {
				node = r.Name
			}
		}
	})
	return lo.Lead.Fenced(ctx, node,
		fencing.Evidence{Method: fencing.Manual, Operator: "root@" + from, Reason: "dlm_tool fence_ack"})
}

// list returns the lockspaces for the API. Only the leader knows on which nodes applications may
// still be using their locks.
func (lo *lockspaces) list(p status.View) []api.Lockspace {
	out := status.Lockspaces(p)
	for i := range out {
		x := &out[i]
		showRecovery(&p, x)
		if x.Started != 0 || p.Stale || p.Leases == nil || len(p.Fences) > 0 {
			continue
		}
		node := lo.blockingNode(x.Name)
		if node == "" {
			continue
		}
		x.Waits = []string{"the lease of " + node}
		own, _ := lockspace.OwnName(x.Name)
		for _, g := range p.Locks.Spaces[x.Name].Gone {
			if g.Node == node && leader.MayWrite(p.Storage, own, &g) {
				x.Waits, x.Next = []string{"a reset of " + node}, advice.Run("fence_manual %s", node)
			}
		}
	}
	return out
}

// routes registers the API handlers for lockspaces and filesystems.
func (lo *lockspaces) routes(mux *httpapi.Router) {
	feature.ReadList(lo.View, mux, api.RouteListLockspaces, "LockspaceList", lo.list)
	feature.ReadList(lo.View, mux, api.RouteListFilesystems, "FilesystemList", Filesystems)
}

// kinds returns the request kinds of the locks worker that concern lockspaces.
func kinds() (out []string) {
	for _, r := range ipc.WorkerRequests {
		if r.Worker == ipc.Locks && r.Kind != ipc.LocksClaim {
			out = append(out, r.Kind)
		}
	}
	return out
}
