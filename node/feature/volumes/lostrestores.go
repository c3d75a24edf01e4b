package volumes

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// lostRestores reports the restores in place that a recovery of the cluster state has undone. The hosts then use
// the replaced volume again, and no replica of that volume is set aside, because their writes went to another one.
type lostRestores struct {
	admin *Admin
	lost  atomic.Pointer[[]lostVolume]
}

// lostRestoresFeature returns the leader task and the status entries of lostRestores.
func (m *Admin) lostRestoresFeature() feature.Feature {
	r := &lostRestores{admin: m}
	return feature.Feature{Problems: r.problems, LeaderTasks: []leader.Task{
		{Name: "find undone restores in place", Every: 10 * time.Second, Limit: time.Minute, Run: r.search}}}
}

// search is a leader task. It queries the nodes only from a recovery until an administrator resumes erasure.
func (r *lostRestores) search(ctx context.Context) {
	var paused bool
	r.admin.Cluster().Read(func(v machines.View) { paused = leader.ErasurePauseIn(v) != nil })
	if !paused {
		r.lost.Store(nil)
		return
	}
	strays, _ := r.admin.allStrays(ctx) // status reports a node that does not respond
	r.lost.Store(new(lostVolumes(strays)))
}

// problems returns advice, because the administrator has accepted the loss of the discarded history.
func (r *lostRestores) problems(p status.View) (out []api.Problem) {
	lost := r.lost.Load()
	if lost == nil || p.Stale {
		return nil
	}
	for _, l := range *lost {
		v := p.Storage.VolumeByIdentity(l.newest.Label.Identity.UUID)
		if v == nil || p.Storage.Volumes[l.UUID] != nil {
			continue
		}
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemBackupRestoreUnrecorded, Kind: "backup",
			Name: v.Name, What: "volume " + v.Name + " may be missing a restore in place, and the writes that followed it",
			Cause:   "the recovered cluster state has no record of the restored volume " + l.UUID + ", which has the same WWID",
			Action:  "adopt the restored volume under another name, and check which of the two has the data that you need",
			Command: advice.Run("volume adopt %s --as NAME", l.UUID)})
	}
	return out
}
