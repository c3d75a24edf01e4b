package storage

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// reports returns the replica reports for the control process, sorted by UUID. An unchanged replica
// gets the identical value as before.
func (w *worker) reports(want *desired, r *round) []ipc.VolumeReport {
	same, n := true, 0
	for _, v := range w.vols {
		if v.lastCheck.rec == nil { // it is being closed
			continue
		}
		n++
		if !r.in(v) && v.lastCheck.report.Draining == w.reportsDraining(v) {
			continue
		}
		was, now := v.lastCheck.report, w.reportOf(want, v, v.lastCheck.rec)
		if !reflect.DeepEqual(was, now) {
			v.lastCheck.report, same = now, false
			w.emitStoreEvent(want, &was, &now)
		}
		v.lastCheck.again = r.now.Add(v.recheckAfter(want, &now))
	}
	if same && n == len(w.lastReports) && w.lastReports != nil {
		return w.lastReports
	}

	out := make([]ipc.VolumeReport, 0, n)
	for _, v := range w.vols {
		if v.lastCheck.rec != nil {
			out = append(out, v.lastCheck.report)
		}
	}
	slices.SortFunc(out, func(a, b ipc.VolumeReport) int { return strings.Compare(a.UUID, b.UUID) })
	w.lastReports = out
	return out
}

func (w *worker) reportOf(want *desired, v *volume, rec *fsmstorage.Volume) ipc.VolumeReport {
	r := ipc.VolumeReport{UUID: v.uuid, State: "standby", Draining: w.reportsDraining(v)}
	switch {
	case v.err != nil:
		r.State, r.Error = "error", v.err.Error()
		r.Absent = v.absent && w.reps.format.Load() >= clusterformat.Recovery
	case v.serving:
		r.State, r.Error = "serving", w.hung.report(v.uuid)
	case rec.Config.Primary == want.node:
		r.State = "opening"
	}
	if v.member != nil {
		if err := block.Failed(v.dev()); err != nil {
			r.State, r.Error = "failed", err.Error()
		}
		r.Snapshots = v.member.snapshotReport.Load()
		if x := v.member.reserve.report.Load(); x != nil {
			r.Reserve = *x
		}
		r.Clone = v.member.cloneReport.Load()
		r.Checks, r.Replica = checksumStats(v.dev()), replicaReport(rec, v.member.rep)
		if st := r.Replica; st != nil && st.Failed && !rec.Config.InSync(want.node) {
			r.State, r.Error = "failed", st.Why // it stays out of sync until an operator acts
		}
		r.Engine, r.PageCache = engineOf(v.dev()), whyCached(v.dev())
	}
	r.Failover, r.NoSpace, r.Unfilled = v.failovers.last, w.refused[v.uuid].last, v.fill.marked.Load()
	if err := v.unreachableDisks(); err != nil && rec.Reaches() && rec.Config.Primary == want.node {
		r.Lost = true
		if r.Error == "" {
			r.State, r.Error = "failed", err.Error()
		}
	}
	return r
}

func checksumStats(d block.Device) *integrity.Stats {
	i := checksumsOf(d)
	if i == nil {
		return nil
	}
	r := i.Stats()
	r.Verified = 0
	if p := r.Scrub.Size / 100; p > 0 && r.Scrub.State == "running" {
		r.Scrub.Done = r.Scrub.Done / p * p
	}
	return &r
}

// sameReports reports whether two lists of reports are equal in everything that the control process
// needs immediately.
func sameReports(a, b []ipc.VolumeReport) bool {
	return ipc.Same(a, b) || slices.EqualFunc(a, b, sameReport)
}

func sameReport(a, b ipc.VolumeReport) bool {
	if a == b {
		return true
	}
	ca, cb := a.Checks, b.Checks
	if !sameReplica(a.Replica, b.Replica) {
		return false
	}
	a.Checks, b.Checks, a.Replica, b.Replica = nil, nil, nil, nil
	if a != b || (ca == nil) != (cb == nil) {
		return false
	}
	return ca == nil || fmt.Sprintf("%+v", *ca) == fmt.Sprintf("%+v", *cb)
}
