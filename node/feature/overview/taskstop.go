package overview

import (
	"context"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// unstoppable has the reason for each kind of task that cannot be stopped.
var unstoppable = map[api.TaskKind]string{
	api.TaskResync:       "a replica is useless until it is in sync; to do without it, remove the replica",
	api.TaskSnapshotCopy: "each replica needs the snapshots for a failover; to do without them, remove the snapshots",
	api.TaskClone:        "a clone depends on its source until the copy is complete; to do without it, delete the clone",
	api.TaskResize:       "some replicas may have grown already, and a volume cannot shrink",
	api.TaskHandover:     "the primary may have given up its role already; move it back afterward",
	api.TaskFilesystem:   "a partial step would leave the filesystem unusable; unmount or remove the filesystem instead",
	api.TaskKeyRotation:  "some nodes may use the new keys already",
	api.TaskExport:       "its client does the work; interrupt the command that started the export",
}

// stopper stops tasks through the routes of their own stop commands, so that the same rights and checks
// apply.
type stopper struct {
	mux     *httpapi.Router
	mayCall func(httpapi.Caller, api.Who) error
}

// call runs the handler of a route, provided that the caller may request that route.
func call[Q, R any](ctx context.Context, s stopper, e api.Endpoint[Q, R], q Q) (none R, _ error) {
	if err := s.mayCall(httpapi.CallerOf(ctx), e.Who); err != nil {
		return none, err
	}
	return httpapi.Call(ctx, s.mux, e, q)
}

// stop stops the task t of the view p. A task that has finished is not an error.
func (s stopper) stop(ctx context.Context, p status.View, t api.Task) (api.Done, error) {
	done := api.Done{APIVersion: api.Version, Index: p.Index}
	if t.State.Finished() {
		done.Message = "task " + t.ID + " has already ended in the state " + string(t.State)
		return done, nil
	}
	check := api.Named[api.VolumeScrub]{Name: t.Name, Body: api.VolumeScrub{Stop: true}}
	switch t.Kind {
	case api.TaskScrub:
		return call(ctx, s, api.RouteScrubVolume, check)
	case api.TaskVerify:
		return call(ctx, s, api.RouteVerifyVolume, check)
	case api.TaskRollback:
		return call(ctx, s, api.RouteAbortRollback, api.ByName{Name: t.Name})
	case api.TaskRebalance:
		return call(ctx, s, api.RouteStopRebalance, api.None{})
	case api.TaskEvacuation:
		return call(ctx, s, api.RouteSetDrain, api.Named[api.NodeDrainSet]{Name: t.Name})
	case api.TaskImport:
		// The stop command is "volume delete", but its route would also delete a volume that has just become
		// complete. This route lets an operator stop only the operator's own import.
		return call(ctx, s, api.RouteAbortImport, api.ByID{ID: p.Storage.FindVolume(t.Name).Config.UUID})
	case api.TaskBackup, api.TaskBackupVerify, api.TaskBackupRestore, api.TaskBackupRemove:
		_, err := call(ctx, s, api.RouteStopBackupJob, api.ByID{ID: strings.TrimPrefix(t.ID, string(t.Kind)+"/")})
		done.Message = "task " + t.ID + " is being stopped"
		return done, err
	}
	return done, api.Errorf(api.CodeRefused, t.Command, "task %s cannot be stopped: %s", t.ID, unstoppable[t.Kind])
}
