package snapshots

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (m manager) previewRollback(ctx context.Context, who api.Principal,
	req api.RollbackQuery) (api.SnapshotRollbackPlan, error) {
	p := m.View(ctx)
	if p.Stale {
		return api.SnapshotRollbackPlan{}, api.Errorf(api.CodeNoQuorum, "clusteradm status", "cannot plan a rollback, because there is no quorum")
	}
	v, s, err := FindReady(p.Storage, who, req.Volume, req.Name)
	if err != nil {
		return api.SnapshotRollbackPlan{}, err
	}
	together := req.Together
	volumes, err := volumesOfRollback(p.Storage, who, v, s, together)
	if err != nil {
		return api.SnapshotRollbackPlan{}, err
	}
	plan := api.SnapshotRollbackPlan{Snapshot: newDescriber(&p.NodeInput, who).describe(v, s)}
	for _, v := range volumes {
		part := planRollback(&p.NodeInput, who, v, v.Snapshot(s.ID), m.usersOf(v))
		if shares := m.sharesOn(v); len(shares) > 0 && who.Sees("") {
			part.Warnings = append(part.Warnings, "the rollback reverts these shares: "+strings.Join(shares, ", ")+
				"; "+smbClientsWarning)
		}
		plan.Space, plan.Obstacles = plan.Space+part.Space, append(plan.Obstacles, part.Obstacles...)
		for _, warning := range part.Warnings {
			if len(volumes) > 1 {
				warning = "volume " + v.Name + ": " + warning
			}
			plan.Warnings = append(plan.Warnings, warning)
		}
	}
	others := slices.DeleteFunc(slices.Clone(plan.Snapshot.Group), func(name string) bool { return name == v.Name })
	if len(others) > 0 && !together {
		hint := "to roll back all of its volumes, run " + advice.Run("snapshot rollback %s %s --together", v.Name, s.Name)
		plan.Warnings = append(plan.Warnings, "the snapshot also covers "+strings.Join(others, ", ")+"; "+hint)
	}
	return plan, nil
}

// smbClientsWarning describes what a rollback means for the clients of shares.
const smbClientsWarning = "unmount them on all clients; SMB clients that were connected when the service stopped " +
	"may only read until you follow the advice of clusteradm status"

func usesVolume(s *service.Service, v *storage.Volume) bool {
	return slices.ContainsFunc(s.Volumes(), func(name string) bool { return name == v.Name || name == v.Config.UUID })
}

// users describes what uses a volume, apart from the sessions in the cluster view.
type users struct {
	recorded storage.Uses
	// managed lists the hosts on which the rollback itself unmounts a managed filesystem.
	managed []string
}

func (m manager) usersOf(v *storage.Volume) users {
	return users{m.Uses(v.Config.UUID), m.managedHosts(v)}
}

func (m manager) managedHosts(v *storage.Volume) []string {
	if m.Filesystems == nil {
		return nil
	}
	return m.Filesystems.Unmounts(v)
}

// sharesOn returns the sorted names of the NFS and SMB shares whose services use v.
func (m manager) sharesOn(v *storage.Volume) (names []string) {
	m.Cluster().Read(func(view machines.View) {
		st := view.Services.State()
		for name, share := range st.Sharing.Shares {
			if usesVolume(st.Services[share.Service], v) {
				names = append(names, name)
			}
		}
	})
	slices.Sort(names)
	return names
}

// planRollback returns the obstacles and the effects of rolling v back to s.
func planRollback(p *status.NodeInput, who api.Principal, v *storage.Volume, s *storage.Snapshot, u users) api.SnapshotRollbackPlan {
	plan := api.SnapshotRollbackPlan{Snapshot: newDescriber(p, who).describe(v, s), Space: undoSpace(p, v, s)}
	plan.Obstacles = userObstacles(p, v, u)
	if len(plan.Obstacles) > 0 && !who.Sees("") { // the names may belong to the cluster
		plan.Obstacles = []api.Error{obstacle(v, api.ReasonAttached, "clusteradm disk list", "it is in use")}
	}
	if v.Config.BelowMinimum() {
		plan.Obstacles = append(plan.Obstacles, obstacle(v, "", storage.LowerMinimumCommand(v.Name, len(v.Config.ISR)),
			status.WritesWaitCause(v)))
	}
	for _, node := range v.Config.ISR {
		if l := p.Leases[node]; l.Left > 0 && l.Space < plan.Space {
			plan.Obstacles = append(plan.Obstacles, obstacle(v, api.ReasonNoSpace, advice.Run("node show %s", node),
				fmt.Sprintf("the undo snapshot needs about %s, but %s has %s free", status.Bytes(plan.Space), node, status.Bytes(l.Space))))
		}
	}
	for _, id := range s.Group {
		if other := p.Storage.Volumes[id]; other != nil && who.Sees(other.Owner) && other.Snapshot(s.ID) != nil &&
			other.Snapshot(s.ID).State == storage.SnapshotLost {
			plan.Obstacles = append(plan.Obstacles, obstacle(v, "", advice.Run("snapshot list %s", other.Name),
				"volume "+other.Name+" has lost its part of snapshot "+s.Name+", so the volumes would not match"))
		}
	}
	if damaged := plan.Snapshot.Damaged; len(damaged) == len(s.Nodes) {
		plan.Obstacles = append(plan.Obstacles, obstacle(v, "", advice.Run("snapshot list %s", v.Name),
			"snapshot "+s.Name+" has unreadable blocks on every replica, so the rollback may never finish"))
	}
	if !slices.ContainsFunc(s.Nodes, p.RunsStorage) {
		plan.Obstacles = append(plan.Obstacles, obstacle(v, api.ReasonNoNodes, "clusteradm node list",
			"no node with snapshot "+s.Name+" is available ("+strings.Join(s.Nodes, ", ")+")"))
	}
	plan.Warnings = append(rollbackWarnings(p, v, &plan), removedPartWarnings(p, who, s)...)
	if len(u.managed) > 0 {
		plan.Warnings = append(plan.Warnings, "the filesystem is unmounted on "+strings.Join(u.managed, ", ")+" during the rollback")
	}
	return plan
}

// removedPartWarnings returns a warning for each volume whose part of s was removed.
func removedPartWarnings(p *status.NodeInput, who api.Principal, s *storage.Snapshot) (out []string) {
	for _, id := range s.Group {
		other := p.Storage.Volumes[id]
		if other == nil || !who.Sees(other.Owner) {
			continue
		}
		if part := other.Snapshot(s.ID); part == nil || part.Removed {
			out = append(out, "volume "+other.Name+" no longer has its part of snapshot "+s.Name+", so the volumes will not match")
		}
	}
	return out
}

func obstacle(v *storage.Volume, reason api.Reason, next, why string) api.Error {
	return *api.Errorf(api.CodeRefused, next, "cannot roll back volume %s: %s", v.Name, why).WithReason(reason)
}

// userObstacles returns the users of v, whose caches would no longer match the volume.
func userObstacles(p *status.NodeInput, v *storage.Volume, u users) (out []api.Error) {
	remaining := p.WithSessions(u.recorded).Without(func(use storage.Use) bool {
		return use.Kind == storage.UsedByHost && slices.Contains(u.managed, use.Name)
	})
	for _, o := range remaining.Obstacles(storage.OpRollBack) {
		out = append(out, obstacle(v, api.ReasonAttached, strings.TrimPrefix(o.Next, "run "), o.Why))
	}
	return out
}

// undoSpace estimates the size of the undo snapshot from the blocks that were overwritten since s.
// The replicas do not report the blocks that were written for the first time.
func undoSpace(p *status.NodeInput, v *storage.Volume, s *storage.Snapshot) (space int64) {
	for _, node := range s.Nodes {
		var sum int64
		for _, c := range p.SnapshotReport(v, node).List {
			if c.ID >= s.ID {
				sum += c.Used
			}
		}
		space = max(space, sum)
	}
	return min(space, v.Config.Size)
}

func rollbackWarnings(p *status.NodeInput, v *storage.Volume, plan *api.SnapshotRollbackPlan) (out []string) {
	if u := p.SnapshotUsage(v); exceeds(u.Used+plan.Space, u.Quota) {
		out = append(out, fmt.Sprintf("the snapshots will use about %s, which exceeds their quota of %s, so the oldest will be "+
			"evicted, unless they are held or are undo snapshots of the last week; to keep them, "+
			"run %s",
			status.Bytes(u.Used+plan.Space), status.Bytes(u.Quota), advice.Run("snapshot quota %s SIZE", v.Name)))
	}
	if plan.Snapshot.Size < v.Config.Size {
		out = append(out, "the volume has grown since the snapshot, and keeps its size of "+status.Bytes(v.Config.Size)+
			"; the added part is zeroed")
	}
	if r := p.RollbackOf(v); r != nil {
		out = append(out, "this replaces the unfinished rollback to snapshot "+r.Snapshot)
	}
	return out
}
