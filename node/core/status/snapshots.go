package status

import (
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// SnapshotID returns the form that a snapshot's ID has in the API. It is a string, because
// JavaScript cannot represent such large integers.
func SnapshotID(id uint64) string { return strconv.FormatUint(id, 10) }

// SnapshotReport returns what a node with a lease reports about its snapshots of v, or the zero value.
func (p *View) SnapshotReport(v *storage.Volume, node string) ipc.SnapshotReport {
	if l := p.Leases[node]; l.Left > 0 {
		if r := l.Report(v.Config.UUID); r != nil && r.Snapshots != nil {
			return *r.Snapshots
		}
	}
	return ipc.SnapshotReport{}
}

// SnapshotUsage returns the number and the disk space of the snapshots of v.
func (p *View) SnapshotUsage(v *storage.Volume) api.SnapshotUsage {
	u := api.SnapshotUsage{Volume: v.Name, Quota: v.SnapshotLimit(), Default: v.SnapshotQuota == 0}
	for i := range v.Snapshots {
		if v.Snapshots[i].Usable() {
			u.Count++
		}
	}
	for _, node := range v.Config.Members() {
		u.Used = max(u.Used, p.SnapshotReport(v, node).Used)
	}
	return u
}

// RollbackOf returns the unfinished rollback of v, or nil.
func (p *View) RollbackOf(v *storage.Volume) *api.VolumeRollback {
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
	case r.Paused:
		out.Paused, out.Why = true, "the cluster state was restored or forced, so the rollback may already have finished"
	case p.Leases != nil && !p.RunsStorage(v.Config.Primary):
		out.Why = "the primary " + v.Config.Primary + " is not available"
	}
	return out
}

// fillSnapshots adds the snapshots and the rollback of v to its document.
func fillSnapshots(p *View, v *storage.Volume, a *api.Volume) {
	if len(v.Snapshots) > 0 {
		a.Snapshots = new(p.SnapshotUsage(v))
	}
	a.Rollback = p.RollbackOf(v)
}
