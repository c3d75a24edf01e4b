package join

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (jo *Joins) listNodes(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Node], error) {
	p := jo.LastKnown(ctx)
	return httpapi.List("NodeList", api.Status{Stale: p.Stale, Index: p.Index}, status.Nodes(p)), nil
}

func (jo *Joins) getNode(ctx context.Context, _ api.Principal, req api.ByName) (api.Node, error) {
	name := req.Name
	for _, n := range status.Nodes(jo.LastKnown(ctx)) {
		if n.Name == name {
			return n, nil
		}
	}
	return api.Node{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", name)
}

// releaseVote must precede the removal of a node. A fenced node may still vote, and leaves Raft as soon
// as it is removed.
func (jo *Joins) releaseVote(ctx context.Context, node string) error {
	if rec, _ := jo.Record(node); rec.Status != members.Fenced {
		return nil
	}
	return jo.Votes.Release(ctx, node)
}

func (jo *Joins) nodeRemove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	if err := jo.Current(ctx); err != nil {
		return api.Done{}, err
	}
	p := jo.View(ctx)
	if err := checkRemoval(&p.NodeInput, name); err != nil {
		return api.Done{}, err
	}
	if err := jo.fences.RefusePendingWrites(ctx, name); err != nil {
		return api.Done{}, err
	}
	if err := jo.releaseVote(ctx, name); err != nil {
		return api.Done{}, err
	}
	rec, member := jo.Record(name)
	res, err := jo.Apply(ctx, members.Remove{Node: name})
	if err != nil {
		return api.Done{}, err
	}
	methods, err := jo.forgetRemoved(ctx, name)
	err = errors.Join(err, policy.CancelReplacement(ctx, jo.Host, name))
	if !member { // it left, or was removed before
		return httpapi.Done(res, err, "node "+name+" is no longer a cluster member")
	}
	removed := "node " + name + " removed. "
	if methods {
		removed = "node " + name + " removed, and its fence methods deleted. "
	}
	return httpapi.Done(res, err, removed+keyring.RemovedNodeWarning(rec))
}

// forgetRemoved deletes the drain, the labels and the fence methods of a removed node, and reports
// whether the node had fence methods. It runs again before the next machine joins under that name,
// because the removal may have been interrupted or made by an older release.
func (jo *Joins) forgetRemoved(ctx context.Context, node string) (bool, error) {
	if err := errors.Join(drain.ForgetRemoved(ctx, jo.Host), policy.ForgetObsolete(ctx, jo.Host)); err != nil {
		return false, err
	}
	var tomb members.Tombstone
	jo.Cluster().Read(func(v machines.View) { tomb, _ = v.Members.Tombstone(node) })
	return jo.fences.ForgetMethods(ctx, node, tomb.Removed)
}

// checkRemoval returns an error if a node cannot be removed yet. The error's hint is the command
// that resolves the problem.
func checkRemoval(p *status.NodeInput, node string) error {
	r := p.Members.Members[node]
	if r == nil || r.Status == members.Evicted {
		return nil // the state machine decides these cases
	}
	if r.Status == members.Member {
		return api.Errorf(api.CodeRefused, "clusteradm leave, on "+node,
			"%s is an active cluster member and cannot be removed; it must leave the cluster itself", node)
	}

	volumes := slices.DeleteFunc(p.Storage.ListVolumes(),
		func(v storage.Volume) bool { return !slices.Contains(v.Config.Members(), node) })
	if len(volumes) == 0 {
		return refuseLastDeletedReplica(p.Storage, node)
	}
	var names []string
	for i := range volumes {
		names = append(names, volumes[i].Name)
	}
	return api.Errorf(api.CodeRefused, advice.Run("node replace %s", node),
		"%s still has a replica of these volumes: %s. If %s is permanently lost, replace it, which removes all its replicas. "+
			"If no machine will take its place, repeat this command afterward", node, strings.Join(names, ", "), node)
}

// refuseLastDeletedReplica returns an error if a deleted volume could no longer be undeleted without
// the node (SAFETY §11.6).
func refuseLastDeletedReplica(st *storage.State, node string) error {
	last := placement.LastDeletedReplicas(st, node)
	if len(last) == 0 {
		return nil
	}
	var names []string
	for i := range last {
		names = append(names, last[i].Name)
	}
	id := last[0].Config.UUID
	return api.Errorf(api.CodeRefused, advice.Run("volume delete --now %s", id),
		"%s has the only in-sync replica of these deleted volumes, which could then no longer be undeleted: %s. "+
			"To keep %s, run %s and move it. Otherwise erase it, and repeat this command",
		node, strings.Join(names, ", "), names[0], advice.Run("volume recover %s --from %s", id, id))
}
