package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// cloneOf describes the source of a volume, or returns nil if it has none.
func cloneOf(p *View, v *storage.Volume) *api.Clone {
	s := v.Source
	if s == nil {
		return nil
	}
	c := &api.Clone{Volume: s.VolumeName, VolumeUUID: s.Volume, Snapshot: s.SnapshotName, State: api.CloneIndependent}
	if from := p.Storage.Volumes[s.Volume]; from != nil {
		c.Volume = from.Name
	}
	if s.SnapshotName != "" {
		c.SnapshotID = SnapshotID(s.Snapshot)
	}
	if v.IsView() {
		c.State = api.CloneView
	} else if v.Origin != nil {
		c.State, c.Done, c.Size = api.CloneCopying, s.Size, s.Size
	}
	for _, node := range v.Filling {
		r := fillOf(p, v, node)
		c.Done, c.Why = min(c.Done, r.Done), cmp.Or(c.Why, r.Error)
	}
	return c
}

// fillCloneHealth marks a served volume as faulted if it cannot read from its source.
func fillCloneHealth(p *View, v *storage.Volume, a *api.Volume) {
	if v.Source == nil || p.Stale || p.Leases == nil || a.Health != api.HealthOK && a.Health != api.HealthDegraded {
		return
	}
	if x := unavailableSource(p, v); x != nil {
		a.Health, a.Cause, a.Command = api.HealthFaulted, "its source is unavailable: "+x.Cause, x.Command
	}
}

// withoutSource returns a clone with the health of its own replicas. CloneProblems reports the source.
func withoutSource(p View, uuid string) api.Volume {
	v := *p.Storage.Volumes[uuid]
	v.Source = nil
	return storedVolumeOf(p, &v, p.Storage.LUNsOf(uuid))
}

// hideForeignSource removes the source from c, which may be nil, if an administrator has cloned
// another owner's volume for a tenant. The name shows the owner even after the source was deleted.
func hideForeignSource(c *api.Clone, who api.Principal) {
	if c != nil && !who.Sees("") && !strings.HasPrefix(c.Volume, who.Tenant+".") {
		*c = api.Clone{State: c.State, Done: c.Done, Size: c.Size}
	}
}

// fillOf returns the progress of the replica on node. Its Error also covers a replica that is down.
func fillOf(p *View, v *storage.Volume, node string) (fill ipc.CloneReport) {
	switch r := p.Leases[node].Report(v.Config.UUID); {
	case p.Leases == nil:
	case p.Leases[node].Left <= 0:
		fill.Error = "node " + node + " is not online"
	case r != nil && r.Clone != nil:
		if fill = *r.Clone; fill.Error != "" {
			fill.Error = "on " + node + ": " + fill.Error
		}
	case r != nil && r.State == "error":
		fill.Error = "on " + node + ": " + r.Error
	}
	return fill
}

// OnlineHolders returns the online nodes that have a snapshot of the volume with the given UUID.
func OnlineHolders(p *LeaseInput, volume string, s *storage.Snapshot) []string {
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(node string) bool {
		r := p.Leases[node].Report(volume)
		return p.Leases[node].Left <= 0 || r != nil && r.State == "error"
	})
}

// HasLastSourceData reports whether the replica on node has the only available copy of the data that a clone
// got from its source. The other in-sync replicas are then still copying a snapshot that no online node has.
// It uses only p.Storage and p.Leases.
func HasLastSourceData(p *ReplicaInput, v *storage.Volume, node string) bool {
	return IsSourceOffline(p, v) && p.Assess(v).HasLastCloneData(node)
}

// IsSourceOffline reports whether v is a clone that is still copying a snapshot that no online node has. It
// uses only p.Storage and p.Leases.
func IsSourceOffline(p *ReplicaInput, v *storage.Volume) bool {
	if v.Origin == nil || v.IsView() {
		return false
	}
	s := p.Storage.SnapshotOf(v.Origin)
	return s == nil || len(OnlineHolders(&p.LeaseInput, v.Origin.Volume, s)) == 0
}

// CloneTasks returns a task for each replica that is copying a snapshot.
func CloneTasks(p View) (out []api.Task) {
	for _, v := range p.Storage.Volumes {
		for _, node := range v.Filling {
			fill := fillOf(&p, v, node)
			t := api.Task{ID: "clone/" + v.Name + "/" + node, Kind: api.TaskClone, State: api.TaskRunning, Object: "volume",
				Name: v.Name, Node: node, Done: fill.Done, Size: v.Source.Size, Why: fill.Error,
				What:    fmt.Sprintf("copy %s into the replica of volume %s on %s", cloneOf(&p, v).Source(), v.Name, node),
				Command: advice.Run("volume wait %s", v.Name)}
			if p.Stale {
				t.State = api.TaskUnknown
			} else if t.Why != "" {
				t.State = api.TaskWaiting
			}
			out = append(out, t)
		}
	}
	return out
}

// CloneProblems returns at most one problem for each clone and each view.
func CloneProblems(p View) (out []api.Problem) {
	if p.Stale || p.Leases == nil {
		return nil
	}
	for _, v := range p.Storage.Volumes {
		if v.Source == nil || v.State != storage.Ready {
			continue
		}
		if problem := cmp.Or(unavailableSource(&p, v), stalledClone(&p, v)); problem != nil {
			problem.Kind, problem.Name = "volume", v.Name
			out = append(out, *problem)
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func unavailableSource(p *View, v *storage.Volume) *api.Problem {
	// After a restore or an adoption, a complete replica is listed as filling until it has reported.
	failing := func(node string) bool { return v.IsFilling(node) && fillOf(p, v, node).Error != "" }
	if v.Origin == nil || v.HasFilledReplica() && !failing(v.Config.Primary) {
		return nil
	}
	problem := &api.Problem{Severity: api.HealthFaulted, Code: api.ProblemCloneSourceUnavailable,
		What: fmt.Sprintf("volume %s cannot read the data that is still in %s", v.Name, cloneOf(p, v).Source())}
	switch s := p.Storage.SnapshotOf(v.Origin); {
	case !v.IsView() && !slices.ContainsFunc(v.Filling, failing):
		return nil
	case p.Storage.Volumes[v.Origin.Volume] == nil:
		problem.Cause, problem.Command = "the source volume is not in the cluster state", "clusteradm volume recover"
		problem.Action = "adopt the source volume; if it is not listed, delete volume " + v.Name
	case s == nil:
		problem.Cause, problem.Command = "no replica has the snapshot any longer", advice.Run("volume show %s", v.Name)
		problem.Action = "save the data that is still readable, and then delete the volume"
	case len(OnlineHolders(&p.LeaseInput, v.Origin.Volume, s)) == 0:
		problem.Cause = "the snapshot is only on " + strings.Join(s.Nodes, " and ")
		problem.Action, problem.Command = "bring one of these replicas back online", "clusteradm node list"
	default:
		return nil
	}
	if v.HasFilledReplica() {
		filled := v.Config.ISR[slices.IndexFunc(v.Config.ISR, func(node string) bool { return !v.IsFilling(node) })]
		problem.Action = "serve the volume from " + filled + ", whose replica has all data"
		problem.Command = advice.Run("volume handover %s --to %s", v.Name, filled)
	}
	return problem
}

func stalledClone(p *View, v *storage.Volume) *api.Problem {
	for _, node := range v.Config.Members() {
		// A replica whose disk was put back to an older state copies although it is not listed.
		r, fill := p.Leases[node].Report(v.Config.UUID), fillOf(p, v, node)
		if fill.Error == "" || !v.IsFilling(node) && (r == nil || r.Clone == nil) {
			continue
		}
		problem := &api.Problem{Severity: api.HealthDegraded, Code: api.ProblemCloneStalled, Cause: fill.Error,
			What:   fmt.Sprintf("volume %s cannot finish copying %s", v.Name, cloneOf(p, v).Source()),
			Action: "resolve the cause; the copy then continues automatically", Command: advice.Run("node show %s", node)}
		if fill.NoSpace {
			problem.Action = "free some space on " + node + "; the copy then continues automatically"
		} else if v.HasFilledReplica() && len(v.Config.Members()) > 1 {
			problem.Action += "; or give up that replica with " + advice.Run("volume replica remove %s %s", v.Name, node)
		}
		return problem
	}
	return nil
}
