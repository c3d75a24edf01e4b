// Package schedules runs jobs, such as scrubs and saves of the cluster, at regular times.
//
// The schedules and the progress of their runs are settings in the cluster state. The leader
// commits the start of a run before it does any work, and the job commits its progress. A new leader
// therefore continues the run of its predecessor instead of starting another one.
//
// To add a kind of job, add its parameters to api.ScheduleJob, implement job, and list it in New.
package schedules

import (
	"context"
	"encoding/json"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/verification"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
)

// job is a kind of work that can be scheduled.
type job interface {
	// role returns the role that a user needs to add, remove, run or stop such a schedule.
	role() api.Role
	// requested reports whether q has parameters for this job.
	requested(q api.ScheduleJob) bool
	// prepare validates the parameters of a new schedule, and returns them as they are stored.
	prepare(ctx context.Context, q api.ScheduleJob) (params any, warning string, err error)
	// describe converts stored parameters to their form in the API.
	describe(params json.RawMessage) (api.ScheduleJob, error)
	// run performs a run, or continues it from its last checkpoint. It records failures as items of
	// the run. After a temporary error, it is called again, possibly on another leader. A refusal
	// fails the run (corejob.IsRefusal).
	run(ctx context.Context, r *run) error
}

// scheduler holds the state that the handlers and the leader task share.
type scheduler struct {
	localnode.Base
	view   func(context.Context) status.View
	jobs   map[string]job // by kind
	runner *corejob.Runner

	// updating serializes the changes of schedules, so that their number stays within the limit.
	updating sync.Mutex

	mu      sync.Mutex
	blocked map[string]string // why the last attempt to start a due run failed, by schedule name
}

func newScheduler(base localnode.Base, jobs map[string]job) *scheduler {
	return &scheduler{Base: base, jobs: jobs, blocked: map[string]string{},
		runner: corejob.NewRunner("scheduled run", base.Host, base.Clock, base.Log)}
}

// New returns the feature of the control process that manages and runs schedules.
func New(deps feature.Deps, verifier *verification.Verifier, backups *clustersave.Backups, volumeBackups *volumebackup.Backups,
	haServices services.Definer) feature.Feature {
	ofServices := serviceSnapshots{&deps, haServices.Snapshot, haServices.Volumes}
	saves := &saveJob{Base: deps.Base, encode: backups.Encode, saving: backups.Saving}
	s := newScheduler(deps.Base, map[string]job{
		api.JobSnapshot: snapshotJob{&deps, ofServices},
		api.JobScrub:    &scrubJob{Base: deps.Base, scrubber: verifier},
		api.JobSave:     saves,
		api.JobBackup:   savingBackupJob{newBackupJob(deps.Base, volumeBackups, ofServices), backups},
	})
	s.view = deps.View
	volumeBackups.ScheduleWarning, volumeBackups.HoldsBackups = s.gapWarning, s.holdsBackups
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			s.routes(mux)
			httpapi.Direct(mux, routeSave, saves.handle)
		},
		// The task has no limit, because its runs use its context until the leader's term ends.
		LeaderTasks: []leader.Task{{Name: "run schedules", Every: leader.SlowInterval, Run: s.tick}},
		Problems:    func(p status.View) []api.Problem { return append(s.problems(p), s.gapProblems(p)...) },
		Erasures: func(p status.View) []erasure.Order {
			return append(s.erasures(p), s.waitingBackups(p, volumeBackups)...)
		},
	}
}
