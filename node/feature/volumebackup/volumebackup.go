// Package volumebackup backs up volumes to repositories, and verifies, restores and removes backups.
//
// Each of these operations is a job in the cluster state, which the leader drives and a new leader
// continues. All access to a repository is a step, which runs in a process of its own on a storage
// node, at low priority. A step can be repeated, and is harmless if it outlives its leader.
package volumebackup

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// Backups holds the state that the handlers and the leader task share.
type Backups struct {
	feature.Deps
	// RefuseRemoval returns an error if a schedule uses a repository.
	RefuseRemoval func(repository string) error
	// ScheduleWarning names the schedules that cover the original of a restored volume, but not that volume.
	ScheduleWarning func(uuid string) string
	// RunSnapshots returns a function that reports whether a scheduled run in progress has taken a snapshot.
	RunSnapshots func() (func(*storage.Snapshot) bool, error)
	// HoldsBackups reports whether a schedule must not delete backups of the volume with the given UUID now.
	HoldsBackups func(schedule, uuid string) bool

	loader    *volumes.Loader
	editor    *volumes.Editor
	jobs      *corejob.Runner
	processes processes
	store     store
	listings  corejob.Reads[repo.Catalog]

	keyCommand *keyCommand

	// configuring keeps jobs from being added while their repository is removed.
	configuring sync.RWMutex

	mu    sync.Mutex
	slots map[slotKey]chan struct{} // holds a token for each running step
}

// New returns the backups of a control process.
func New(deps feature.Deps, loader *volumes.Loader, editor *volumes.Editor) *Backups {
	return &Backups{Deps: deps, loader: loader, editor: editor, slots: map[slotKey]chan struct{}{},
		keyCommand: &keyCommand{Command: volumekey.Command{Line: deps.Config.Storage.KeyCommand, Clock: deps.Clock}},
		RunSnapshots: func() (func(*storage.Snapshot) bool, error) {
			return func(*storage.Snapshot) bool { return false }, nil
		},
		jobs: corejob.NewRunner("backup job", deps.Host, deps.Clock, deps.Log),
		processes: processes{ctx: deps.Context, runDir: deps.Config.RunDir, binary: deps.Binary,
			byKey: map[string]*process{}, live: map[string]int{}}}
}

// Feature returns the routes and the background work.
func (b *Backups) Feature() feature.Feature {
	return feature.Feature{
		Routes:     b.routes,
		Erasures:   b.erasures,
		Loops:      feature.Loops(b.followKeyCommands),
		Name:       keyReportName,
		NodeReport: b.reportKeyCommand,
		LeaderTasks: []leader.Task{
			// The task has no limit, because its jobs use its context until the leader's term ends.
			{Name: "run backup jobs", Every: leader.SlowInterval, Run: b.tick},
			b.InfrequentTask("remove unused snapshots of backups", b.tidy),
			b.InfrequentTask("mark the volumes of waiting restores as active", b.renewLoads),
			b.InfrequentTask("record the repairs that require a full backup", b.recordDoubts),
			// Each query of a repository has its own limit.
			{Name: "find the last good backups", Every: leader.SlowInterval, Run: reviewer{b, map[string]env.Boot{}}.run},
		},
		Problems:   func(p status.View) []api.Problem { return append(b.problems(p), b.keyProblems(p)...) },
		Tasks:      func(p status.View) []api.Task { return b.tasks(p, false) },
		EndedTasks: func(p status.View) []api.Task { return b.tasks(p, true) },
	}
}

func (b *Backups) routes(mux *httpapi.Router) {
	feature.ReadList(b.View, mux, api.RouteListRepositories, "RepositoryList", b.listRepositories)
	httpapi.Read(mux, api.RouteGetRepository, b.showRepository)
	httpapi.Change(mux, api.RouteAddRepository, b.addRepository)
	httpapi.Change(mux, api.RouteEditRepository, b.editRepository)
	httpapi.Change(mux, api.RouteRemoveRepository, b.removeRepository)

	httpapi.Read(mux, api.RouteListBackups, b.listBackups)
	httpapi.Read(mux, api.RouteGetBackup, b.showBackup)
	httpapi.Change(mux, api.RouteCreateBackup, b.create)
	httpapi.Change(mux, api.RouteVerifyBackup, b.verify)
	httpapi.Change(mux, api.RouteRestoreBackup, b.restore)
	httpapi.Change(mux, api.RouteRestoreInPlace, b.restoreInPlace)
	httpapi.Change(mux, api.RouteRemoveBackup, b.remove)

	feature.ReadList(b.View, mux, api.RouteListBackupJobs, "BackupJobList", b.listJobs)
	httpapi.Read(mux, api.RouteGetBackupJob, func(_ context.Context, _ api.Principal, req api.ByID) (api.BackupJob, error) {
		return b.Job(req.ID)
	})
	httpapi.Change(mux, api.RouteStopBackupJob, func(ctx context.Context, who api.Principal, req api.ByID) (api.BackupJob, error) {
		if err := b.checkRightToStop(who, req.ID); err != nil {
			return api.BackupJob{}, err
		}
		return b.Stop(ctx, req.ID)
	})
	httpapi.Direct(mux, routeStep, b.handleStep)
	httpapi.Direct(mux, routeWrap, b.handleWrap)
}
