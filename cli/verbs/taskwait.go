package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
)

// exportGrace is how long an export may be missing. A new leader learns of an export from the next report
// of its client.
const exportGrace = 15 * time.Second

func (a *app) taskWaitCmd() *cobra.Command {
	c := a.verb("wait TASK", "Wait for the end of a task, and fail unless it succeeds", nil)
	c.Long = `Wait for the end of a task. The exit status is 0 only if the task has succeeded.
It is 3 if the task is not found, which includes most tasks that have ended before
the command starts, and 4 if the task fails or is stopped.

The command waits without a limit unless you set --timeout, and continues through
a restart of clusterd and a change of the leader. Interrupting it does not stop
the task.`
	c.Example = "  clusteradm task wait resync/db/n3"
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := a.explicitTimeout(c)
		defer cancel()
		t, err := callInTime(ctx, a, api.RouteGetTask, api.ByID{ID: args[0]})
		if err != nil {
			return err
		}
		t, err = a.awaitTask(ctx, t)
		switch {
		case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
			return api.Errorf(api.CodeTimeout, "clusteradm task list",
				"stopped waiting for task %s after %s; the task continues in the background", args[0], a.timeout)
		case err != nil:
			return err
		case t.State == api.TaskStopped:
			return api.Errorf(api.CodeConflict, t.Command, "task %s was stopped%s", t.ID, suffix(": ", t.Why))
		case t.State != api.TaskDone:
			return api.Errorf(api.CodeConflict, t.Command, "task %s has failed%s", t.ID, suffix(": ", t.Why))
		case a.format != "table":
			return printOne(a, t, taskView())
		}
		fmt.Fprintln(a.Err, clean("task "+t.ID+" is done"+suffix(": ", t.Why)))
		return nil
	}
	return c
}

// awaitTask waits for the end of the task t, and returns the task in a finished state.
func (a *app) awaitTask(ctx context.Context, t api.Task) (api.Task, error) {
	w := &taskWatch{app: a, last: t, lastSeen: time.Now(), uncopied: map[string]api.Snapshot{}}
	if _, derived := volumeResults[t.Kind]; derived || slices.Contains(followedKinds, t.Kind) {
		var err error
		w.volume, err = a.pollVolume(ctx, t.Name, func(v *api.Volume, _ *progressBar) bool { return v.Health != api.HealthNoQuorum })
		if err != nil {
			return t, err
		}
	}
	if slices.Contains(followedKinds, t.Kind) {
		return finished(t, api.TaskDone, t.Why), a.followVolumeTask(ctx, t, &w.volume)
	}
	if t.State.Finished() {
		return t, nil
	}
	bar, why := a.progress(), ""
	defer bar.clear()
	return poll.Until(ctx, a.patientWait(bar), w.read, func(t api.Task) (bool, error) {
		if t.State == api.TaskWaiting && t.Why != why {
			why = t.Why
			bar.clear()
			a.progressNote("waiting: " + why)
		}
		bar.update(t.ID, t.Done, t.Size)
		return t.State.Finished(), nil
	})
}

// followedKinds are the kinds of tasks whose result "volume wait" determines.
var followedKinds = []api.TaskKind{api.TaskScrub, api.TaskVerify, api.TaskRollback}

// followVolumeTask waits for a task of followedKinds, and returns an error unless the task succeeds.
func (a *app) followVolumeTask(ctx context.Context, t api.Task, v *api.Volume) (err error) {
	switch {
	case t.Kind == api.TaskScrub:
		_, err = a.followCheck(ctx, v.UUID, scrubOf, t.Began)
	case t.Kind == api.TaskVerify:
		_, err = a.followCheck(ctx, v.UUID, comparisonOf, t.Began)
	case v.Rollback == nil:
		err = api.Errorf(api.CodeNotFound, t.Command, "task %s has just ended, and its result is unknown", t.ID)
	default:
		_, err = a.followRollback(ctx, *v.Rollback)
	}
	return err
}

// finished returns t in another state.
func finished(t api.Task, state api.TaskState, why string) api.Task {
	t.State, t.Why, t.Rate, t.ETA, t.Stop, t.StopAction = state, why, 0, 0, "", ""
	if state == api.TaskDone {
		t.Done = t.Size
	}
	return t
}

// taskWatch follows one task. Most tasks disappear however they end, so taskWatch then derives the result
// from the task's volume or filesystem.
type taskWatch struct {
	*app
	last     api.Task // as the cluster has last reported it
	lastSeen time.Time
	volume   api.Volume    // as it was when the wait began, for the kinds in volumeResults
	derived  api.TaskState // the result of the previous read, if the task was missing
	// uncopied has the snapshots, by ID, that a snapshot copy has had to copy and has not copied.
	uncopied map[string]api.Snapshot
}

// trackCopies updates uncopied. A snapshot that is no longer listed gets the state lost.
func (w *taskWatch) trackCopies(ctx context.Context) error {
	l, err := call(ctx, w.app, api.RouteListSnapshots, api.SnapshotQuery{Volume: w.volume.UUID})
	if err != nil && api.AsError(err).Code != api.CodeNotFound {
		return err
	}
	for id, s := range w.uncopied {
		s.State = api.SnapshotLost
		w.uncopied[id] = s
	}
	for _, s := range l.Items {
		switch {
		case slices.Contains(s.Nodes, w.last.Node):
			delete(w.uncopied, s.ID)
		case s.State == api.SnapshotReady && s.Purpose != "sync":
			w.uncopied[s.ID] = s
		}
	}
	return nil
}

// lostCopy returns why a snapshot will never be copied, or "".
func (w *taskWatch) lostCopy() string {
	for _, id := range slices.Sorted(maps.Keys(w.uncopied)) {
		if s := w.uncopied[id]; s.State == api.SnapshotLost {
			return "snapshot " + s.Name + " was lost or removed before it was copied"
		}
	}
	return ""
}

// read returns the current state of the task, even if the cluster no longer knows the task.
func (w *taskWatch) read(ctx context.Context) (api.Task, error) {
	if w.last.Kind == api.TaskSnapshotCopy {
		if err := w.trackCopies(ctx); err != nil {
			return w.last, err
		}
	}
	t, err := call(ctx, w.app, api.RouteGetTask, api.ByID{ID: w.last.ID})
	switch {
	case err == nil && !t.Began.Equal(w.last.Began) && !t.Began.IsZero() && !w.last.Began.IsZero():
		return finished(w.last, api.TaskFailed, "another task with this ID has replaced it, so its result is unknown"), nil
	case err == nil:
		w.derived = ""
		if t.State != api.TaskUnknown {
			w.last, w.lastSeen = t, time.Now()
		}
		return t, nil
	case api.AsError(err).Code != api.CodeNotFound:
		w.lastSeen = time.Now()
		return t, err
	}
	state, why, err := w.result(ctx)
	// The task and its object are read at different times, so only a repeated result counts.
	repeated := state == w.derived
	w.derived = state
	if err != nil || !repeated || !state.Finished() {
		return w.last, err
	}
	return finished(w.last, state, why), nil
}

// result returns the state of a task that is missing. The state is unfinished if the task may return.
func (w *taskWatch) result(ctx context.Context) (_ api.TaskState, why string, _ error) {
	switch t := w.last; {
	case volumeResults[t.Kind] != nil:
		return w.volumeResult(ctx)
	case t.Kind == api.TaskFilesystem:
		return w.filesystemResult(ctx)
	case t.Kind == api.TaskEvacuation:
		return api.TaskStopped, "node " + t.Name + " is no longer drained", nil
	case t.Kind == api.TaskExport && time.Since(w.lastSeen) < exportGrace:
		return api.TaskUnknown, "", nil
	}
	return api.TaskFailed, "it has ended without a result", nil
}

func (w *taskWatch) volumeResult(ctx context.Context) (_ api.TaskState, why string, _ error) {
	t := &w.last
	switch v, err := call(ctx, w.app, api.RouteGetVolume, api.ByName{Name: w.volume.UUID}); {
	case err != nil && api.AsError(err).Code != api.CodeNotFound:
		return api.TaskUnknown, "", err
	case v.Health == api.HealthNoQuorum:
	case err != nil || v.State == "removing":
		return api.TaskFailed, "volume " + t.Name + " was deleted", nil
	case v.Name != t.Name: // the ID of a task changes with the name of its volume
		t.ID = string(t.Kind) + "/" + v.Name + strings.TrimPrefix(t.ID, string(t.Kind)+"/"+t.Name)
		t.Name = v.Name
	default:
		switch reached, failure := volumeResults[t.Kind](t, &w.volume, &v); {
		case failure != "" || w.lostCopy() != "":
			return api.TaskFailed, cmp.Or(failure, w.lostCopy()), nil
		case reached && len(w.uncopied) == 0:
			return api.TaskDone, "", nil
		}
	}
	return api.TaskUnknown, "", nil
}

// volumeResults has a function for each kind of task that leaves its result only in its volume. The function
// gets the volume as it was when the wait began, and as it is now that the task is missing. It reports
// whether the volume has reached the task's goal, or returns why it never will.
var volumeResults = map[api.TaskKind]func(t *api.Task, was, now *api.Volume) (reached bool, failure string){
	api.TaskResync:       replicaResult,
	api.TaskSnapshotCopy: replicaResult,
	api.TaskClone:        replicaResult,
	api.TaskResize: func(_ *api.Task, was, now *api.Volume) (bool, string) {
		return now.Size >= was.Want, unless(max(now.Size, now.Want) >= was.Want, "the resize was canceled")
	},
	api.TaskHandover: func(t *api.Task, _, now *api.Volume) (bool, string) {
		return now.Primary == t.Node, unless(now.Primary == t.Node || now.Handover == t.Node, "the primary is on "+now.Primary)
	},
	// An import that is waiting has lost its client, so it ends only if an administrator accepts the volume.
	api.TaskImport: func(t *api.Task, _, now *api.Volume) (bool, string) {
		return now.State == "ready", unless(t.State != api.TaskWaiting, "the volume was accepted while it was incomplete")
	},
}

func replicaResult(t *api.Task, _, now *api.Volume) (reached bool, failure string) {
	exists := slices.ContainsFunc(now.Members, func(r api.Replica) bool { return r.Node == t.Node })
	return slices.Contains(now.ISR, t.Node), unless(exists, "the replica on "+t.Node+" was removed")
}

// unless returns failure, or "" if ok is set.
func unless(ok bool, failure string) string {
	if ok {
		return ""
	}
	return failure
}

func (w *taskWatch) filesystemResult(ctx context.Context) (_ api.TaskState, why string, _ error) {
	t := w.last
	step, _, _ := strings.Cut(strings.TrimPrefix(t.ID, "filesystem/"+t.Name+"/"), "/")
	f, err := call(ctx, w.app, api.RouteGetFilesystem, api.ByName{Name: t.Name})
	if err != nil && api.AsError(err).Code != api.CodeNotFound {
		return api.TaskUnknown, "", err
	}
	var host api.FilesystemHost
	if i := slices.IndexFunc(f.Hosts, func(h api.FilesystemHost) bool { return h.Node == t.Node }); i >= 0 {
		host = f.Hosts[i]
	}
	switch {
	case step == "unmount" && (host.State == "" || host.State == api.MountUnmounted), step == "remove" && err != nil,
		step == "mount" && host.State == api.MountMounted:
		return api.TaskDone, "", nil
	case err != nil:
		return api.TaskFailed, "filesystem " + t.Name + " was removed", nil
	case t.Node != "":
		return api.TaskFailed, fmt.Sprintf("the state on %s is %s", t.Node, cmp.Or(host.State, "removed")), nil
	case step == "remove" || f.State == api.FilesystemNoVolume || f.State == api.FilesystemRemoving:
		return api.TaskFailed, "the filesystem is in the state " + string(f.State), nil
	case f.State == api.FilesystemReady:
		return api.TaskDone, "", nil
	}
	return api.TaskUnknown, "", nil // another step follows
}
