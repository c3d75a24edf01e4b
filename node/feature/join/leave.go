package join

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// leaveRequest is the request that a leaving node sends to the leader.
type leaveRequest struct {
	Node  string `json:"node"`
	Force bool   `json:"force"`
}

// leave removes this node from its cluster.
func (jo *Joins) leave(ctx context.Context, _ api.Principal, q api.Leave) (api.Done, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.Timeout)
	defer cancel()
	node := jo.Self().Node
	if err := jo.awaitCurrentState(ctx); err != nil && q.Force && jo.Keys.UntrustedPeer() != "" {
		jo.member.EndMembership("this node missed the last rotation of the cluster's keys")
		return api.Done{APIVersion: api.Version,
			Message: node + " has discarded its membership, because the cluster now uses other keys"}, nil
	} else if err != nil && q.Force && jo.Excluded() != "" {
		jo.member.EndMembership("this node is not a member of the cluster since a restore or forced quorum")
		return api.Done{APIVersion: api.Version,
			Message: node + " has discarded its membership; its volume files are kept"}, nil
	} else if err != nil {
		return api.Done{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"%s cannot reach the cluster leader, which must approve the leave: %v", node, err)
	}

	var others int
	var err error
	jo.Cluster().Read(func(v machines.View) {
		err = checkLeave(v.Members.State(), v.Storage.State(), drain.In(v), node, q.Force)
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Name != node {
				others++
			}
		}
	})
	if err == nil && !q.Force {
		err = jo.refuseSetAside(node)
	}
	if err == nil && !q.Force && others > 0 && jo.RefuseLeave != nil {
		err = jo.RefuseLeave(node)
	}
	if err != nil {
		return api.Done{}, err
	}
	if others == 0 && !q.Force {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm leave --force",
			"%s is the last member, so leaving would dissolve the cluster", node)
	}
	if others == 0 {
		jo.member.EndMembership("the last member has left, and the cluster is dissolved")
		return api.Done{APIVersion: api.Version,
			Message: "the cluster is dissolved; its state was moved to a subdirectory of data_dir"}, nil
	}
	if jo.Format() < clusterformat.LeaderDrainsLeaver { // otherwise a refused leave moves no volume
		jo.primaries.Drain(ctx)
	}
	jo.tidyLocks(ctx)
	// Another node must process the leave as leader, so transfer leadership first.
	if _, us := jo.Leader(); us {
		if err := jo.Raft.LeadershipTransfer(ctx, jo.Successor()); err != nil {
			return api.Done{}, api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "transfer leadership before leaving: %v", err)
		}
	}
	for {
		p, us := jo.Leader()
		if p.API != "" && !us {
			d, err := api.Call(ctx, jo.Client(p), routeLeaving, leaveRequest{node, q.Force})
			if err == nil {
				jo.member.EndMembership("this node has left the cluster")
				return d, nil
			}
			if !Retryable(err) && api.AsError(err).Code != api.CodeUnreachable {
				return api.Done{}, err
			}
		}
		if jo.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return api.Done{}, api.Errorf(api.CodeTimeout, "clusteradm status",
				"timed out waiting for a leader to accept the leave request")
		}
	}
}

// refuseSetAside returns an error if this node has a set-aside replica, which nothing would report
// after the leave (SAFETY §11.6).
func (jo *Joins) refuseSetAside(node string) error {
	detail, ok := jo.Workers.Storage()
	if !ok && hasEntries(filepath.Join(jo.Config.VolumeDir(), ipc.SetAsideDir)) {
		return api.Errorf(api.CodeRefused, "clusteradm status",
			"the storage worker of %s is down, and the node has set-aside replicas: wait for it, or leave with --force", node)
	}
	var report ipc.SetAsideReport
	if said := detail.Said[ipc.SetAsideFeature]; said != nil {
		if err := json.Unmarshal(said, &report); err != nil {
			return fmt.Errorf("read the set-aside replicas of %s: %w", node, err)
		}
	}
	if report.Unmounted != "" {
		return api.Errorf(api.CodeRefused, "clusteradm status",
			"the data disk of %s is not mounted, and may have set-aside replicas: mount it, or leave with --force", node)
	}
	if report.Count == 0 && len(report.Unlisted) == 0 {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm volume recover",
		"%s has set-aside or unlisted replicas, which may have data that no other replica has: adopt and move them, "+
			"discard them, or leave with --force", node)
}

func hasEntries(dir string) bool {
	entries, _ := os.ReadDir(dir) // most nodes do not have the directory
	return len(entries) > 0
}

// tidyLocks makes the lock manager release the lockspaces that no application uses. A lockspace
// that is still in use prevents the leave.
func (jo *Joins) tidyLocks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	c, err := dlm.TryOpen(ctx, filepath.Join(jo.Config.RunDir, dlm.SocketName))
	if err == nil {
		err = errors.Join(c.Tidy(ctx), c.Close())
	}
	if err != nil {
		jo.Log.Info("cannot release unused lockspaces", zap.Error(err))
	}
}

// awaitCurrentState waits until the local state is current, long enough to outlast an election. A
// node that has just started may have no state yet, and would conclude that it is the last member.
func (jo *Joins) awaitCurrentState(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*jo.Config.Times().TTL)
	defer cancel()
	for {
		err := jo.Current(ctx)
		if err == nil || jo.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

// checkLeave returns an error if a node cannot leave yet. The error's hint is the command that
// resolves the problem.
func checkLeave(ms *members.State, st *storage.State, drained map[string]time.Time, node string, force bool) error {
	// only has the volumes whose sole in-sync replica is on node, and shared has the other volumes
	// with a replica there.
	var only, shared []*storage.Volume
	for _, v := range st.ListVolumes() {
		switch c := &v.Config; {
		case !slices.Contains(c.Members(), node):
		case len(c.ISR) == 1 && c.InSync(node):
			only = append(only, &v)
		default:
			shared = append(shared, &v)
		}
	}
	names := func(vs []*storage.Volume) string {
		var out []string
		for _, v := range vs {
			out = append(out, v.Name)
		}
		return strings.Join(out, ", ")
	}
	spare := func(v *storage.Volume) bool { // whether another node can take the replica
		return len(v.Replacing) == 0 && slices.ContainsFunc(ms.List(), func(r members.Record) bool {
			return r.Active() && r.Roles.Storage && !slices.Contains(v.Config.Members(), r.Name) &&
				v.Dropped[r.Name] == 0 && drained[r.Name].IsZero()
		})
	}

	if len(only) > 0 && only[0].Reaches() {
		return api.Errorf(api.CodeRefused, advice.Run("volume handover %s", only[0].Name),
			"%s cannot leave while it serves volume %s", node, only[0].Name)
	}
	if len(only) > 0 {
		next := advice.Run("volume replica replace %s %s", only[0].Name, node)
		switch {
		case only[0].Store != "":
			next = "copy the data of " + only[0].Name + " to another volume and delete it; its backing store cannot move"
		case spare(only[0]):
		case len(only[0].Config.Members()) > 1:
			next = advice.Run("volume status %s", only[0].Name) + ", and wait until another replica is in sync"
		default:
			next = "clusteradm token create, and join a node that can hold the replicas"
		}
		return api.Errorf(api.CodeRefused, next, "%s has the only in-sync replica of %s, so leaving would lose data",
			node, names(only))
	}
	pins := st.Pins()
	for _, v := range shared {
		if err := placement.RefuseLastSnapshotCopy(v, pins, node); err != nil {
			return err
		}
	}
	if !force {
		if err := keyring.RefuseLastSigner(ms, node); err != nil {
			return err
		}
	}
	if len(shared) > 0 && !force {
		next := advice.Run("volume replica replace %s %s", shared[0].Name, node)
		if len(shared[0].Replacing) > 0 {
			next = advice.Run("volume status %s", shared[0].Name) + ", and wait until the new replica is in sync"
		} else if !spare(shared[0]) {
			next = advice.Run("volume replica remove %s %s", shared[0].Name, node)
		}
		return api.Errorf(api.CodeRefused, next,
			"%s has replicas of %s, and leaving would reduce their redundancy: move or remove the replicas, "+
				"or leave with --force", node, names(shared))
	}
	if !force {
		return refuseLastDeletedReplica(st, node)
	}
	return nil
}

var routeLeaving = httpapi.NodeRoute[leaveRequest, api.Done]("POST", PathLeaving, api.ForItself)

// Leaving handles a leave on the leader. It marks the node as left, removes it from the Raft
// configuration and deletes its record.
func (jo *Joins) Leaving(ctx context.Context, _ api.Principal, q leaveRequest) (api.Done, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return api.Done{}, err
	}
	if q.Force { // this check may wait for a node that needs the lock for its admission
		if err := jo.replicas.CheckReplicasOf(ctx, q.Node); err != nil {
			return api.Done{}, err
		}
	}
	// As soon as the node has left, its lease is refused and it requests admission. That request
	// must wait until the leave is complete, or the node would be readmitted.
	jo.admitting.Lock()
	defer jo.admitting.Unlock()
	rec, known := jo.Record(q.Node)
	if !known {
		return api.Done{}, api.Errorf(api.CodeNotFound, "", "%s is not a cluster member", q.Node)
	}
	if err := jo.Current(ctx); err != nil {
		return api.Done{}, err
	}
	var inUse error
	jo.Cluster().Read(func(v machines.View) { inUse = v.Members.CheckLeave(q.Node) })
	if inUse != nil && rec.Active() { // a node that cannot leave keeps its vote and its replicas
		return api.Done{}, inUse
	}
	// The node stops Raft as soon as it has left, which is before its removal from the configuration.
	if err := jo.Votes.Release(ctx, q.Node); err != nil {
		return api.Done{}, err
	}
	if q.Force {
		if err := jo.replicas.RemoveReplicasOf(ctx, q.Node); err != nil {
			return api.Done{}, err
		}
		if err := jo.Votes.Release(ctx, q.Node); err != nil { // the node may have regained its vote meanwhile
			return api.Done{}, err
		}
	}
	for _, fin := range []bool{false, true} {
		if _, err := jo.Apply(ctx, members.Leave{Node: q.Node, Incarnation: rec.Incarnation, Done: fin}); err != nil {
			return api.Done{}, err
		}
	}
	if _, ok := jo.Raft.Configuration().Find(q.Node); ok {
		if err := jo.Votes.Change(ctx, raftlog.Change{Op: raftlog.OpRemove, ID: q.Node}); err != nil {
			return api.Done{}, err
		}
	}
	res, err := jo.Apply(ctx, members.Remove{Node: q.Node})
	if err == nil {
		_, err = jo.forgetRemoved(ctx, q.Node)
	}
	jo.Event("node.left", "node "+q.Node+" has left", map[string]any{"node": q.Node})
	return httpapi.Done(res, err, "node "+q.Node+" has left"+jo.lostDeletedVolumes(q.Node))
}

// lostDeletedVolumes returns a message suffix that names the deleted volumes that can no longer be
// undeleted because node has left.
func (jo *Joins) lostDeletedVolumes(node string) string {
	var names []string
	jo.Cluster().Read(func(v machines.View) {
		for _, d := range v.Storage.Shared().ListDeleted() {
			if d.Kept.Left == node {
				names = append(names, d.Name)
			}
		}
	})
	if len(names) == 0 {
		return ""
	}
	return "; it had the only in-sync replica of these deleted volumes, which can no longer be undeleted: " +
		strings.Join(names, ", ")
}
