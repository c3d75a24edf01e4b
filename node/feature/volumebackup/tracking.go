package volumebackup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// An incremental backup assumes that its parent has the contents of the parent's snapshot, and that the
// replicas have tracked every change since. This file decides when that is in doubt (SAFETY §10.16).

const (
	// reportTime limits the wait for the reports of the replicas. It outlasts the eviction of a node.
	reportTime = time.Minute
	// reportPoll is how often those reports are checked.
	reportPoll = 20 * time.Millisecond
)

// tracking is what the cluster remembers about the change tracking since a backup has begun.
type tracking struct {
	// Lineage is the volume's lineage when the backup began. A forced promotion or quorum and a restore
	// of the cluster state change the lineage.
	Lineage string `json:"lineage,omitempty"`
	// Doubt is the first result of doubt. The replica that has reported it may be gone by the
	// time of the next backup.
	Doubt string `json:"doubt,omitempty"`
	// Sources has the nodes whose replicas the chain may have read without checksums, each with the last
	// snapshot that it has offered.
	Sources map[string]uint64 `json:"sources,omitempty"`
}

// sourcesOf returns tracking.Sources for a backup of a snapshot whose parent has the given sources. The damage of a
// volume's only replica does not count, because each later replica is a copy of it.
func sourcesOf(v *storage.Volume, snapshot *storage.Snapshot, parent map[string]uint64) map[string]uint64 {
	if v.Integrity || len(v.Config.Members()) == 1 {
		return parent
	}
	sources := map[string]uint64{}
	maps.Copy(sources, parent)
	for _, node := range snapshot.Nodes {
		sources[node] = snapshot.ID
	}
	return sources
}

// doubt returns why the chain may differ from its last snapshot, or "". No verification can find the damage of a
// replica that is gone.
func (t *tracking) doubt(p *status.VerificationInput, v *storage.Volume, snapshot uint64) string {
	why := cmp.Or(t.Doubt, reportedDoubt(p, v, snapshot))
	for _, node := range slices.Sorted(maps.Keys(t.Sources)) {
		if s := v.Snapshot(t.Sources[node]); !slices.Contains(v.Config.Members(), node) || s.Usable() && !s.On(node) {
			why = cmp.Or(why, "the earlier backups may have read the replica on "+node+", which was removed or has lost their snapshot")
		}
	}
	return why
}

// reportedDoubt returns why a backup of a snapshot may differ from that snapshot, or "". A backup reads
// from any replica, so the report of each replica counts.
func reportedDoubt(p *status.VerificationInput, v *storage.Volume, snapshot uint64) string {
	for _, node := range v.Config.Members() {
		switch c := reportedCopy(p, v, node, snapshot); {
		case c == nil:
		case c.Repaired:
			return "the replica on " + node + " was repaired"
		case c.Differs:
			return "the replicas had different versions of the previous backup's snapshot"
		}
	}
	if status.DifferenceOf(p, v).Bytes > 0 {
		return "a verification has found that the replicas differ"
	}
	return ""
}

// reportedCopy returns what the replica on node reports about a snapshot, or nil.
func reportedCopy(p *status.VerificationInput, v *storage.Volume, node string, snapshot uint64) *ipc.SnapshotCopy {
	list := p.SnapshotReport(v, node).List
	if i := slices.IndexFunc(list, func(c ipc.SnapshotCopy) bool { return c.ID == snapshot }); i >= 0 {
		return &list[i]
	}
	return nil
}

// distrust returns why the next backup must not build on the base of the series, or "".
func (x *series) distrust(p *status.VerificationInput, v *storage.Volume) string {
	if t := x.Tracking; t.Lineage != "" && t.Lineage != v.Config.Lineage {
		return "a forced promotion, a forced quorum or a restore of the cluster has happened"
	}
	return x.Tracking.doubt(p, v, x.Base.Snapshot)
}

// silentReplica returns a node whose in-sync replica has both snapshots, but has not reported the newer
// one yet, or "". A report with the newer snapshot shows every repair that has not marked that snapshot.
func silentReplica(p *status.View, v *storage.Volume, older, newer uint64) string {
	a, b := v.Snapshot(older), v.Snapshot(newer)
	if !a.Usable() || !b.Usable() {
		return ""
	}
	for _, node := range v.Config.ISR {
		if a.On(node) && b.On(node) && reportedCopy(p.VerificationInput(), v, node, newer) == nil {
			return node
		}
	}
	return ""
}

// checkTracking returns why the job's backup of a snapshot must not build on its base, or "".
func (r *runner) checkTracking(ctx context.Context, snapshot uint64) (string, error) {
	for end := r.Clock.Now().Add(reportTime); ; {
		p := r.View(ctx)
		s, err := r.state()
		v, x := p.Storage.Volumes[r.current.Subject], s.findSeries(r.current.Repository, r.current.Subject)
		if v == nil || x == nil || r.current.Full || x.Base == (base{}) {
			return "", err
		}
		silent := silentReplica(&p, v, x.Base.Snapshot, snapshot)
		if why := x.distrust(p.VerificationInput(), v); why != "" || silent == "" {
			return why, nil
		}
		if r.Clock.Now() >= end {
			return "the replica on " + silent + " did not report whether it was repaired", nil
		}
		if err := r.Clock.Sleep(ctx, reportPoll); err != nil {
			return "", err
		}
	}
}

// noteDoubts stores the doubts that the replicas report about the bases and about the running backups.
// It reports whether there is a new doubt, and changes s only if store is set.
func (s *state) noteDoubts(p *status.VerificationInput, store bool) (found bool) {
	doubt := func(t *tracking, volume string, snapshot uint64) (why string) {
		if v := p.Storage.Volumes[volume]; v != nil && snapshot != 0 && t.Doubt == "" {
			why = t.doubt(p, v, snapshot)
		}
		found = found || why != ""
		return why
	}
	for i, x := range s.Series {
		if why := doubt(&x.Tracking, x.Volume, x.Base.Snapshot); why != "" && store {
			own(s, &s.Series[i]).Tracking.Doubt = why
		}
	}
	for _, j := range s.unfinished() {
		if j.Kind != api.TaskBackup || j.Backup == "" {
			continue
		}
		if why := doubt(&j.Tracking, j.Subject, j.Snapshot); why != "" && store {
			s.job(j.ID).Tracking.Doubt = why
		}
	}
	return found
}

// recordDoubts is the leader task that commits new doubts.
func (b *Backups) recordDoubts(ctx context.Context) {
	s, _ := b.state() // problems reports the error
	if len(s.Series) == 0 {
		return
	}
	p := b.View(ctx)
	if !s.noteDoubts(p.VerificationInput(), false) {
		return
	}
	err := b.update(ctx, func(s *state) error {
		s.noteDoubts(p.VerificationInput(), true)
		return nil
	})
	if err != nil && ctx.Err() == nil {
		b.Log.Warn("cannot record that the next backup must be full; retrying", zap.Error(err))
	}
}
