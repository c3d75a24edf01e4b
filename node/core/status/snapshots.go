package status

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// SnapshotID returns the form that a snapshot's ID has in the API. It is a string, because
// JavaScript cannot represent such large integers.
func SnapshotID(id uint64) string { return strconv.FormatUint(id, 10) }

// SnapshotsWhere returns the matching snapshots of v, oldest first. It leaves out sync snapshots,
// which have no value for users.
func SnapshotsWhere(v *storage.Volume, match func(*storage.Snapshot) bool) (out []*storage.Snapshot) {
	for i := range v.Snapshots {
		if s := &v.Snapshots[i]; s.Purpose != storage.ForSync && match(s) {
			out = append(out, s)
		}
	}
	return out
}

// SnapshotNames describes one or more snapshots in a message, as in "snapshot a and 2 more".
func SnapshotNames(list []*storage.Snapshot) string {
	if len(list) == 1 {
		return "snapshot " + list[0].Name
	}
	return fmt.Sprintf("snapshot %s and %d more", list[0].Name, len(list)-1)
}

// DiscardSnapshotsCommand returns the command that removes a replica even if snapshots are lost with it.
func DiscardSnapshotsCommand(v *storage.Volume, node string) string {
	return advice.Run("volume replica remove %s %s --discard-snapshots", v.Name, node)
}

// SnapshotReport returns what a node with a lease reports about its snapshots of v, or the zero value.
func (p *LeaseInput) SnapshotReport(v *storage.Volume, node string) ipc.SnapshotReport {
	if l := p.Leases[node]; l.Left > 0 {
		if r := l.Report(v.Config.UUID); r != nil && r.Snapshots != nil {
			return *r.Snapshots
		}
	}
	return ipc.SnapshotReport{}
}

func snapshotCheckOf(r *ipc.SnapshotReport) api.SnapshotCheck {
	switch {
	case r.Scrubbing:
		return api.SnapshotCheckRunning
	case r.ScrubComplete:
		return api.SnapshotCheckDone
	case r.ScrubRequests > 0:
		return api.SnapshotCheckIncomplete
	}
	return ""
}

// DisputedSnapshots returns the snapshots of v that differ between its replicas, with no majority.
func (p *LeaseInput) DisputedSnapshots(v *storage.Volume) []*storage.Snapshot {
	differs := map[uint64]bool{}
	for _, node := range v.Config.Members() {
		for _, c := range p.SnapshotReport(v, node).List {
			differs[c.ID] = differs[c.ID] || c.Differs
		}
	}
	return SnapshotsWhere(v, func(s *storage.Snapshot) bool { return s.Usable() && differs[s.ID] && len(s.Nodes) > 1 })
}

// SnapshotCopyError returns why the replica of v on node cannot copy snapshots, or "".
func (p *LeaseInput) SnapshotCopyError(v *storage.Volume, node string) string {
	why := ""
	for i := range v.Snapshots {
		if s := &v.Snapshots[i]; s.On(node) {
			why = ""
		} else if s.Purpose == storage.ForSync && s.Usable() {
			why = "the replica could not store the snapshot from which it would copy the others"
		}
	}
	return cmp.Or(p.SnapshotReport(v, node).Copy.Error, why)
}

// SnapshotUsage returns the number and the disk space of the snapshots of v.
func (p *LeaseInput) SnapshotUsage(v *storage.Volume) api.SnapshotUsage {
	u := api.SnapshotUsage{Volume: v.Name, Quota: v.SnapshotLimit(), Default: v.SnapshotQuota == 0}
	u.Count = len(SnapshotsWhere(v, (*storage.Snapshot).Usable))
	for _, node := range v.Config.Members() {
		u.Used = max(u.Used, p.SnapshotReport(v, node).Used)
	}
	return u
}

// RollbackOf returns the unfinished rollback of v, or nil.
func (p *NodeInput) RollbackOf(v *storage.Volume) *api.VolumeRollback {
	r := v.Rollback
	if r == nil {
		return nil
	}
	out := &api.VolumeRollback{Volume: v.Name, Snapshot: SnapshotID(r.To), UndoID: SnapshotID(r.Undo), Began: r.Began}
	to := v.Snapshot(r.To)
	if to != nil {
		out.Snapshot = to.Name
	}
	if undo := v.Snapshot(r.Undo); undo != nil && undo.Listed() {
		out.Undo = undo.Name
	}
	if progress := p.SnapshotReport(v, v.Config.Primary).Rollback; progress.ID == r.To {
		out.Done, out.Size, out.Why = progress.Done, progress.Size, progress.Error
	}
	switch {
	case !to.Usable():
		out.Paused, out.Why = true, "no replica has snapshot "+out.Snapshot+" any longer"
	case r.Partial:
		out.Paused, out.Why = true, "the promoted replica may have only a part of the rollback"
	case r.Paused:
		out.Paused, out.Why = true, "the cluster state was restored or forced, so the rollback may already have finished"
	case p.Leases != nil && !p.RunsStorage(v.Config.Primary):
		out.Why = "the primary " + v.Config.Primary + " is not available"
	case writesWait(p, v):
		out.Why = WritesWaitCause(v)
	}
	return out
}

// fillSnapshots adds the snapshots and the rollback of v to its document.
func fillSnapshots(p *View, v *storage.Volume, a *api.Volume) {
	if len(v.Snapshots) > 0 {
		a.Snapshots = new(p.SnapshotUsage(v))
		disputed := len(p.DisputedSnapshots(v)) > 0
		for i := range a.Members {
			r := p.SnapshotReport(v, a.Members[i].Node)
			a.Members[i].SnapshotCheck, a.Members[i].SnapshotsDiffer = snapshotCheckOf(&r), disputed && r.Differs()
		}
	}
	if a.Rollback = p.RollbackOf(v); a.Rollback != nil && (a.Health == api.HealthOK || a.Health == api.HealthDegraded) {
		x := snapshotRollbackProblem(v, a.Rollback)
		a.Health, a.Cause, a.Command = api.HealthFaulted, x.Cause, x.Command
	}
}

// noteInterruptedRollbacks adds a warning to each outdated replica that may have fallen behind during
// a rollback. Such a replica has the undo snapshot, but no later one.
func noteInterruptedRollbacks(v *storage.Volume, a *api.Volume) {
	for i := range a.Members {
		m := &a.Members[i]
		held := SnapshotsWhere(v, func(s *storage.Snapshot) bool { return s.On(m.Node) })
		if len(held) > 0 && held[len(held)-1].Purpose == storage.ForRollback && v.Rollback == nil && !v.Config.InSync(m.Node) {
			m.Lacks += " (if it fell behind during the rollback of " + held[len(held)-1].Created.Format(time.RFC3339) +
				", it has a mixture of old and new blocks, and you must repeat that rollback)"
		}
	}
}

func snapshotRollbackProblem(v *storage.Volume, r *api.VolumeRollback) api.Problem {
	rollback := advice.Run("snapshot rollback %s", v.Name)
	x := api.Problem{Code: api.ProblemVolumeRollbackStuck, Severity: api.HealthFaulted,
		What:  "volume " + v.Name + " is not available to hosts",
		Cause: "its rollback to snapshot " + r.Snapshot + " is stuck: " + r.Why, Command: rollback + " --resume"}
	abort := ", or keep the present contents with " + rollback + " --abort"
	switch {
	case r.Why == "":
		x.Code, x.Severity = api.ProblemVolumeRollingBack, api.HealthDegraded
		x.Cause, x.Action = "it is being rolled back to snapshot "+r.Snapshot, "wait for the rollback to finish"
	case !v.Snapshot(v.Rollback.To).Usable():
		x.Action, x.Command = "roll back to another snapshot"+abort, advice.Run("snapshot list %s", v.Name)
	case r.Paused:
		x.Action = "resume the rollback if no host has used the volume since" + abort
	default:
		x.Action = "fix the cause so that the rollback continues, roll back to another snapshot" + abort
	}
	return x
}

// addSnapshotRollback adds the problem of a volume that is being rolled back. It returns the volume
// with the health of its replicas, so that the rollback does not hide their problems.
func (out *problems) addSnapshotRollback(p View, a *api.Volume) api.Volume {
	v := *p.Storage.Volumes[a.UUID]
	x := snapshotRollbackProblem(&v, a.Rollback)
	if !p.Stale {
		out.add(x.Code, v.Name, x)
	}
	v.Rollback = nil
	return storedVolumeOf(p, &v, p.Storage.LUNsOf(a.UUID))
}
