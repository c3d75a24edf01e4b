package join

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// nodeReplace removes a lost node with its replicas, and returns a token that gives the new machine
// the same roles. Each step is committed separately, and a repeated request continues with the steps that
// are left.
func (jo *Joins) nodeReplace(ctx context.Context, _ api.Principal, req api.Named[api.NodeReplace]) (api.NodeReplaced, error) {
	q := req.Body
	node := req.Name
	if err := jo.Current(ctx); err != nil {
		return api.NodeReplaced{}, err
	}
	if err := jo.awaitReplaceable(ctx, node, q, min(15*time.Second, httpapi.TimeoutOf(ctx)/2)); err != nil {
		return api.NodeReplaced{}, err
	}
	roles := jo.rolesOf(node).Names()
	out, err := jo.removeLostNode(ctx, node, q)
	if err != nil {
		return api.NodeReplaced{}, err
	}
	if len(roles) == 0 {
		out.Notes = append(out.Notes, "no join token was created, because the cluster has not kept the roles of "+node+
			"; run "+advice.Run("token create --roles ROLES"))
		return out, nil
	}
	token, err := jo.createToken(ctx, api.TokenCreate{Roles: api.WordsOf(roles...)})
	if err != nil {
		out.Notes = append(out.Notes, "no join token was created: "+httpapi.Error(err).Message+
			"; run "+advice.Run("token create --roles %s", strings.Join(roles, ","))+", later")
		return out, nil
	}
	out.Token = &token
	out.Notes = append(out.Notes, "the token allows only the roles that "+node+" had: "+strings.Join(roles, ", "))
	return out, nil
}

// rolesOf returns the roles of a member or of a removed node. They are zero if they are unknown.
func (jo *Joins) rolesOf(node string) (roles members.Roles) {
	jo.Cluster().Read(func(v machines.View) {
		if r, ok := v.Members.Get(node); ok {
			roles = r.Roles
		} else if t, ok := v.Members.Tombstone(node); ok {
			roles = t.Roles
		}
	})
	return roles
}

// awaitReplaceable returns an error if a node cannot be replaced. It waits up to limit for the obstacles
// that end automatically after the loss of a node, such as its fence and the failovers.
func (jo *Joins) awaitReplaceable(ctx context.Context, node string, q api.NodeReplace, limit time.Duration) error {
	for end := jo.Clock.Now().Add(limit); ; {
		_, mayChange, err := jo.planReplacement(ctx, node, q)
		if !mayChange || jo.Clock.Now() >= end || jo.Clock.Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

// replacement returns the planner for the present state.
func (jo *Joins) replacement(ctx context.Context, node string, q api.NodeReplace) (placement.NodeReplacement, error) {
	p := jo.View(ctx)
	r := placement.NodeReplacement{Input: &p.RelocationInput, Node: node, GiveUp: q.GiveUp, Uses: jo.Uses}
	switch {
	case p.Stale:
		return r, api.Errorf(api.CodeNoQuorum, advice.Run("node replace %s", node),
			"replace node %s: the leader has lost its quorum", node)
	case p.Members.Members[node] == nil && p.Members.Removed[node] == nil:
		return r, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", node)
	}
	return r, nil
}

// planReplacement adds the obstacles outside the volumes to placement.NodeReplacement.Plan.
func (jo *Joins) planReplacement(ctx context.Context, node string, q api.NodeReplace) (
	steps []placement.Detachment, mayChange bool, err error,
) {
	r, err := jo.replacement(ctx, node, q)
	if err != nil {
		return nil, false, err
	}
	if steps, mayChange, err = r.Plan(); err != nil {
		return nil, mayChange, err
	}
	var services string
	var attempts int
	jo.Cluster().Read(func(v machines.View) {
		services, _ = v.Services.NodeUse(node, fsm.NodeGoes)
		_, attempts = v.Fencing.Pending(node)
	})
	switch {
	case attempts > 0:
		err = api.Errorf(api.CodeRefused, "clusteradm fence list", "replace node %s: a fence attempt against it is still running", node)
	case services != "":
		err = api.Errorf(api.CodeRefused, advice.Run("fence_manual %s", node),
			"replace node %s: %s; power the node off and confirm that, and then repeat this command", node, services)
	case !slices.ContainsFunc(steps, func(d placement.Detachment) bool { return d.Delete }):
		// The writes may be pending on a volume that is about to be deleted, so removeLostNode checks again.
		err = jo.fences.RefuseUnconfirmedWrites(ctx, node)
	}
	return steps, err != nil, err
}

// removeLostNode removes a node and its replicas. The node cannot be admitted in the meantime.
func (jo *Joins) removeLostNode(ctx context.Context, node string, q api.NodeReplace) (out api.NodeReplaced, err error) {
	jo.admitting.Lock()
	defer jo.admitting.Unlock()
	steps, _, err := jo.planReplacement(ctx, node, q)
	if err != nil {
		return out, err
	}
	if err := jo.releaseVote(ctx, node); err != nil {
		return out, err
	}
	if err := policy.StartReplacement(ctx, jo.Host, node); err != nil {
		return out, err
	}
	if steps, err = jo.detachVolumes(ctx, node, q, steps); err != nil {
		return out, err
	}
	if err := jo.fences.RefuseUnconfirmedWrites(ctx, node); err != nil {
		return out, err
	}
	rec, member := jo.Record(node)
	var mounts []string
	jo.Cluster().Read(func(v machines.View) { mounts = filesystems.NamesOf(v, node) })
	if _, err := jo.Apply(ctx, members.Remove{Node: node, KeepReplicas: slices.ContainsFunc(steps, isKept)}); err != nil {
		return out, err
	}
	methods, err := jo.forgetRemoved(ctx, node)
	if err != nil {
		return out, err
	}
	// The new machine has an empty Raft log, so it must not take over the old machine's vote.
	if _, listed := jo.Raft.Configuration().Find(node); listed {
		if err := jo.Votes.Change(ctx, raftlog.Change{Op: raftlog.OpRemove, ID: node}); err != nil {
			return out, api.Errorf(api.CodeTimeout, advice.Run("node replace %s", node), "remove the vote of %s: %v", node, err)
		}
	}
	if !member {
		out = describeVolumes(node, steps)
		out.Message = "node " + node + " was already removed"
		return out, nil
	}
	out = describeReplacement(rec, steps, methods, mounts)
	jo.Event("node.replaced", out.Message, map[string]any{"node": node})
	return out, nil
}

// detachVolumes commits the planned steps, and returns the steps that it has committed. It checks each
// step again, because the volume may have changed since the plan (SAFETY §11.8).
func (jo *Joins) detachVolumes(ctx context.Context, node string, q api.NodeReplace, plan []placement.Detachment) (
	done []placement.Detachment, err error,
) {
	for _, planned := range plan {
		r, err := jo.replacement(ctx, node, q)
		if err != nil {
			return nil, err
		}
		d, err := r.Recheck(planned.Volume.Config.UUID)
		if err != nil {
			return nil, err
		}
		if d.Volume == nil {
			continue
		}
		if err := jo.replicas.DetachFromLostNode(ctx, d, node); err != nil {
			e := httpapi.Error(err)
			return nil, api.Errorf(e.Code, advice.Run("node replace %s", node), "replace node %s: %s", node, e.Message)
		}
		done = append(done, d)
	}
	return done, nil
}

func isKept(d placement.Detachment) bool { return d.Keep }

// describeVolumes returns the part of the response to a replacement that concerns the volumes.
func describeVolumes(node string, steps []placement.Detachment) api.NodeReplaced {
	out := api.NodeReplaced{APIVersion: api.Version}
	note := func(text string) { out.Notes = append(out.Notes, text) }
	var deleted, down, pinned []string
	for _, d := range steps {
		if v := d.Volume; d.Delete {
			deleted = append(deleted, v.Name)
		} else if d.Keep {
			down = append(down, v.Name)
		} else if v.Stay && v.Config.Preferred == node {
			pinned = append(pinned, v.Name)
		}
	}
	out.Message = fmt.Sprintf("node %s was removed; replicas to rebuild: %d", node, len(steps)-len(deleted)-len(down))
	if len(deleted) > 0 {
		note("these volumes were lost with the node and are deleted: " + strings.Join(deleted, ", "))
	}
	if len(down) > 0 {
		note("these volumes stay down until a machine joins with the node's data disk: " + strings.Join(down, ", ") +
			"; if that disk is lost, choose another source with " + recovery.ListCommand(down[0]) +
			" and repeat this command before the new machine joins")
	}
	if len(pinned) > 0 {
		note("these volumes are no longer pinned to " + node + ": " + strings.Join(pinned, ", ") +
			"; after the rebuild, you can pin them with clusteradm volume handover --stay")
	}
	return out
}

// describeReplacement returns the response to the replacement of the node rec. mounts lists its managed filesystems.
func describeReplacement(rec members.Record, steps []placement.Detachment, hadMethods bool, mounts []string) api.NodeReplaced {
	out := describeVolumes(rec.Name, steps)
	note := func(text string) { out.Notes = append(out.Notes, text) }
	if hadMethods {
		note("the node's fence methods were deleted, because they refer to the old machine; " +
			"after the join, run " + advice.Run("fence method set %s", rec.Name))
	}
	for _, name := range mounts {
		note("the node is no longer a host of filesystem " + name + "; after the join, run " + advice.Run("fs host add %s %s", name, rec.Name))
	}
	note(keyring.RemovedNodeWarning(rec))
	return out
}
