package snapshots

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// quotaWarning is the percentage of the quota from which status reports a problem.
const quotaWarning = 80

// problems returns at most one problem of each kind for each volume. Package status reports
// rollbacks, because they affect the health of the volume.
func problems(p status.View) (out []api.Problem) {
	if p.Stale || p.Leases == nil {
		return nil
	}
	pins := p.Storage.Pins()
	for _, v := range withSnapshots(p.Storage) {
		for _, x := range []*api.Problem{lostProblem(&p, v), damageProblem(&p, v), differenceProblem(&p, v),
			copiesProblem(&p, v, pins), quotaProblem(&p, v)} {
			if x != nil && v.State == storage.Ready {
				out = append(out, *x)
			}
		}
	}
	return out
}

func removeCommand(v *storage.Volume, s *storage.Snapshot) string {
	return advice.Run("snapshot remove %s %s", v.Name, s.Name)
}

func lostProblem(p *status.View, v *storage.Volume) *api.Problem {
	lost := status.SnapshotsWhere(v, func(s *storage.Snapshot) bool { return s.State == storage.SnapshotLost && !s.Removed })
	if len(lost) == 0 {
		return nil
	}
	x := &api.Problem{Code: api.ProblemSnapshotLost, Kind: "volume", Name: v.Name, Severity: api.HealthDegraded,
		What: "volume " + v.Name + " has lost " + status.SnapshotNames(lost), Cause: lost[0].Why,
		Action:  "fix the cause, and remove the record of the snapshot; the volume's current data is not affected",
		Command: removeCommand(v, lost[0])}
	if node := p.NodeWithSetAside(v); node != "" && lost[0].Lost[node] != "" {
		x.Cause = "the replica on " + node + " was set aside"
		x.Action = "adopt that replica if you need its snapshots, and then remove the record of the snapshot"
	}
	return x
}

func damageProblem(p *status.View, v *storage.Volume) *api.Problem {
	nodes := map[uint64][]string{}
	for _, node := range v.Config.Members() {
		for _, c := range p.SnapshotReport(v, node).List {
			if c.Damaged {
				nodes[c.ID] = append(nodes[c.ID], node)
			}
		}
	}
	damaged := status.SnapshotsWhere(v, func(s *storage.Snapshot) bool { return s.Usable() && nodes[s.ID] != nil })
	if len(damaged) == 0 {
		return nil
	}
	s := damaged[0]
	x := &api.Problem{Code: api.ProblemSnapshotDamaged, Kind: "volume", Name: v.Name, Severity: api.HealthDegraded,
		What:    "volume " + v.Name + " has damage in " + status.SnapshotNames(damaged),
		Cause:   "some blocks of snapshot " + s.Name + " are unreadable on " + strings.Join(nodes[s.ID], ", "),
		Action:  "check the disk; the blocks are repaired automatically once another replica that has them is in sync",
		Command: advice.Run("snapshot show %s %s", v.Name, s.Name)}
	if len(nodes[s.ID]) >= len(s.Nodes) {
		x.Action, x.Command = "check the disks, and remove the snapshot, because no replica has an intact copy", removeCommand(v, s)
	}
	return x
}

func differenceProblem(p *status.View, v *storage.Volume) *api.Problem {
	list := p.DisputedSnapshots(v)
	if len(list) == 0 {
		return nil
	}
	return &api.Problem{Code: api.ProblemSnapshotReplicasDiffer, Kind: "volume", Name: v.Name, Severity: api.HealthDegraded,
		What: "volume " + v.Name + " is inconsistent across replicas in " + status.SnapshotNames(list),
		Cause: "snapshot " + list[0].Name + " differs between " + strings.Join(list[0].Nodes, ", ") +
			", and it is not known which replica is correct; a rollback, clone or backup may read any of them",
		Action:  "remove the snapshot, or determine which replica is correct; the others are then set aside and rebuilt",
		Command: advice.Run("volume recover %s --from NODE", v.Name)}
}

// gap describes the snapshots that an in-sync replica does not have.
type gap struct {
	node    string
	missing []*storage.Snapshot
	// stranded is a missing snapshot that no in-sync replica has, or nil.
	stranded *storage.Snapshot
	// why explains why the replica cannot copy all snapshots now.
	why string
}

func gapsOf(p *status.View, v *storage.Volume, pins storage.Pins) (out []gap) {
	for _, node := range v.Config.ISR {
		g := gap{node: node, why: p.SnapshotCopyError(v, node)}
		g.missing = status.SnapshotsWhere(v, func(s *storage.Snapshot) bool {
			return s.State == storage.SnapshotReady && pins.Keeps(v, s) && !s.On(node)
		})
		for _, s := range g.missing {
			if !slices.ContainsFunc(s.Nodes, v.Config.InSync) {
				g.stranded, g.why = s, "snapshot "+s.Name+" is only on "+strings.Join(s.Nodes, ", ")+", which is not in sync"
			} else if g.why == "" && s.Lost[node] != "" && p.SnapshotReport(v, node).Copy.Done == 0 {
				g.why = s.Lost[node]
			}
		}
		if len(g.missing) > 0 {
			out = append(out, g)
		}
	}
	return out
}

func copiesProblem(p *status.View, v *storage.Volume, pins storage.Pins) *api.Problem {
	gaps := gapsOf(p, v, pins)
	if len(gaps) == 0 {
		return nil
	}
	g := gaps[max(0, slices.IndexFunc(gaps, func(g gap) bool { return g.why != "" }))]
	x := &api.Problem{Code: api.ProblemSnapshotCopiesMissing, Kind: "volume", Name: v.Name, Severity: api.HealthDegraded,
		Cause:   g.why,
		What:    "the replica of volume " + v.Name + " on " + g.node + " is missing " + status.SnapshotNames(g.missing),
		Command: advice.Run("snapshot list %s", v.Name)}
	switch {
	case g.stranded != nil && p.Leases[g.stranded.Nodes[0]].Left > 0:
		holder := g.stranded.Nodes[0]
		x.Action = "check the disk and the free space of " + holder + ", so that its replica gets back in sync; only if that disk is " +
			"permanently lost, run " + status.DiscardSnapshotsCommand(v, holder)
	case g.stranded != nil:
		holder := g.stranded.Nodes[0]
		x.Action = "bring " + holder + " back online; if it is permanently lost, run " + status.DiscardSnapshotsCommand(v, holder)
	case g.why != "":
		x.Action = "check the disk and the free space of " + g.node + "; the replica keeps trying to copy the snapshots"
	default:
		x.Severity, x.Cause = api.HealthOK, "the replica is new, or was not in sync at the time of the snapshot"
		x.Action, x.Command = "wait until the replica has copied the snapshots", "clusteradm task list"
	}
	return x
}

func quotaProblem(p *status.View, v *storage.Volume) *api.Problem {
	u := p.SnapshotUsage(v)
	if u.Count == 0 || u.Quota == api.NoSnapshotQuota || u.Used < u.Quota/100*quotaWarning {
		return nil
	}
	return &api.Problem{Code: api.ProblemSnapshotQuota, Kind: "volume", Name: v.Name, Severity: api.HealthDegraded,
		What: fmt.Sprintf("the snapshots of volume %s use at least %d%% of their quota", v.Name, quotaWarning),
		Cause: fmt.Sprintf("they use %s of %s, and snapshots are evicted when every replica exceeds the quota; "+
			"held snapshots, the sources of clones and the undo snapshots of the last week are exempt",
			status.Bytes(u.Used), status.Bytes(u.Quota)),
		Action:  "raise the quota, or remove snapshots that you no longer need",
		Command: raiseQuotaCommand(v, u)}
}

func raiseQuotaCommand(v *storage.Volume, u api.SnapshotUsage) string {
	return advice.Run("snapshot quota %s %dG", v.Name, 2*max(u.Used, u.Quota)>>30+1)
}
