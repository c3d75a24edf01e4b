package verbs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const snapshotRollbackHelp = "clusteradm snapshot rollback --help"

func (a *app) snapshotRollbackCmd() *cobra.Command {
	var req api.SnapshotRollback
	var resume, abort, noWait bool
	c := a.snapshotVerb("rollback VOLUME [NAME]", "Restore a volume to one of its snapshots", nil)
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		var r api.VolumeRollback
		var others []string
		switch args = snapshotWords(args); {
		case resume && abort, (len(args) == 2) == (resume || abort), args[len(args)-1] == "":
			return usagef(snapshotRollbackHelp, "snapshot rollback: specify exactly one of NAME, --resume and --abort")
		case req.Together && (resume || abort):
			return usagef(snapshotRollbackHelp, "snapshot rollback: --together requires NAME; resume or abort each volume separately")
		case abort && (noWait || req != api.SnapshotRollback{}):
			return usagef(snapshotRollbackHelp, "snapshot rollback: --abort cannot be used with --force, --undo-name or --no-wait")
		case abort:
			return a.abortRollback(c.Context(), args[0])
		case resume:
			r, err = a.resumeRollback(c.Context(), args[0], req)
		default:
			r, others, err = a.startRollback(c.Context(), args[0], args[1], req)
		}
		if err != nil {
			return err
		}
		return a.showRollback(c, r, others, noWait)
	}
	c.Long = `Restore a volume to one of its snapshots. The cluster first takes a snapshot of
the current contents, so that you can undo the rollback. Newer snapshots are kept.

Hosts cannot access the volume during the rollback. The command is refused while
a service or a host uses the volume, because their cached data would corrupt it.
With --force, it detaches the disk from its hosts. That does not lock out the
initiators of a LUN.

A managed filesystem is unmounted on all hosts, and mounted again afterward. If
it is in use on any host, the command changes nothing, even with --force.

If the snapshot covers several volumes, such as those of a service, pass
--together. No host can then see old data on one and new data on another.

The command waits without a limit unless you set --timeout. The rollback continues
if you interrupt the command or if a node fails.`
	c.Example = "  clusteradm snapshot rollback v1 before-upgrade\n  clusteradm snapshot rollback v1 --resume"
	f := c.Flags()
	f.BoolVar(&req.Force, "force", false, "roll back even if the volume is in use or free space is short")
	f.BoolVar(&req.Together, "together", false, "roll back all volumes that the snapshot covers in one operation")
	f.StringVar(&req.UndoName, "undo-name", "", "`NAME` of the snapshot of the current contents (default: before-rollback-TIME)")
	f.BoolVar(&noWait, "no-wait", false, "return when the rollback has started")
	f.BoolVar(&resume, "resume", false, "wait for the unfinished rollback, and restart it if it is paused")
	f.BoolVar(&abort, "abort", false, "stop the unfinished rollback, and keep the partly restored contents")
	return a.withLongTimeout(c)
}

// showRollback prints a rollback that has started, and waits for it unless noWait is set.
func (a *app) showRollback(c *cobra.Command, r api.VolumeRollback, others []string, noWait bool) error {
	if err := a.printRollback(r); err != nil || noWait {
		return err
	}
	return a.runWaiter(c, r.Volume, func(a *app, ctx context.Context, _ string) (string, error) {
		return a.awaitRollback(ctx, r, others)
	})
}

// startRollback starts a rollback after the user's confirmation. It also returns the other volumes
// that are rolled back together with this one.
func (a *app) startRollback(ctx context.Context, volume, name string,
	req api.SnapshotRollback) (r api.VolumeRollback, others []string, err error) {
	plan, err := callInTime(ctx, a, api.RoutePlanRollback, api.RollbackQuery{Volume: volume, Name: name, Together: req.Together})
	if err != nil {
		return r, nil, err
	}
	// With --yes the leader decides, because the plan may still list a session that has just ended.
	if len(plan.Obstacles) > 0 && !req.Force && !a.yes {
		return r, nil, &plan.Obstacles[0]
	}
	if req.Force {
		for _, o := range plan.Obstacles {
			a.warn("--force overrides this refusal: " + o.Message)
		}
	}
	for _, w := range plan.Warnings {
		a.warn(w)
	}
	s := plan.Snapshot
	what := "volume " + s.Volume
	if req.Together && len(s.Group) > 1 {
		what = "volumes " + strings.Join(s.Group, ", ")
		others = slices.DeleteFunc(s.Group, func(name string) bool { return name == s.Volume })
	}
	if err := a.confirm(ctx, fmt.Sprintf("roll back %s to snapshot %s of %s", what, s.Name, when(s.Created))); err != nil {
		return r, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	req.RequestID = uuid.NewString()
	r, err = call(ctx, a, api.RouteStartRollback, api.OfSnapshot[api.SnapshotRollback]{Volume: s.Volume, Name: s.ID, Body: req})
	return r, others, err
}

func (a *app) unfinishedRollback(ctx context.Context, volume string) (r api.VolumeRollback, err error) {
	v, err := callInTime(ctx, a, api.RouteGetVolume, api.ByName{Name: volume})
	if err != nil {
		return r, err
	}
	if v.Rollback == nil {
		return r, api.Errorf(api.CodeNotFound, advice.Run("snapshot list %s", v.Name), "volume %s is not being rolled back",
			v.Name)
	}
	return *v.Rollback, nil
}

func (a *app) resumeRollback(ctx context.Context, volume string, req api.SnapshotRollback) (api.VolumeRollback, error) {
	r, err := a.unfinishedRollback(ctx, volume)
	if err != nil || !r.Paused {
		return r, err
	}
	r, _, err = a.startRollback(ctx, volume, r.Snapshot, req)
	return r, err
}

func (a *app) abortRollback(ctx context.Context, volume string) error {
	r, err := a.unfinishedRollback(ctx, volume)
	if err == nil {
		err = a.confirm(ctx, "abort the rollback of volume "+r.Volume+", which may leave a mixture of old and new blocks")
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(ctx, a, api.RouteAbortRollback, api.ByName{Name: volume})
	if err != nil {
		return err
	}
	a.warn(d.Warning)
	return a.printDone(d, "")
}

func (a *app) printRollback(r api.VolumeRollback) error {
	type x = api.VolumeRollback
	return printOne(a, r, view[x]{kind: "VolumeRollback", name: func(r x) string { return r.Volume }, cols: []col[x]{
		{head: "VOLUME", cell: func(r x) string { return r.Volume }},
		{head: "SNAPSHOT", cell: func(r x) string { return r.Snapshot }},
		{head: "UNDO", cell: func(r x) string { return dash(r.Undo) }},
	}})
}

// awaitRollback waits for the rollback r, which also covers the volumes in others, and describes the result.
func (a *app) awaitRollback(ctx context.Context, r api.VolumeRollback, others []string) (string, error) {
	undo := "; to undo this, run " + advice.Run("snapshot rollback %s %s", r.Volume, r.Undo)
	result, volumes := "volume "+r.Volume+" was", append([]string{r.Volume}, others...)
	if len(others) > 0 {
		result, undo = "volumes "+strings.Join(volumes, ", ")+" were", undo+" --together"
	}
	for _, volume := range volumes {
		r.Volume = volume
		kept, err := a.followRollback(ctx, r)
		if err == nil {
			err = a.awaitRemount(ctx, r.Volume)
		}
		if err != nil {
			return "", err
		}
		if !kept {
			undo = "; its previous contents could not be kept"
		}
	}
	return result + " rolled back to snapshot " + r.Snapshot + undo, nil
}

// followRollback waits until the rollback r has ended, and returns an error unless it is complete.
// It reports whether the undo snapshot has the previous contents.
func (a *app) followRollback(ctx context.Context, r api.VolumeRollback) (kept bool, err error) {
	v, err := a.pollVolume(ctx, r.Volume, func(v *api.Volume, bar *progressBar) bool {
		switch now := v.Rollback; {
		case v.Health == api.HealthNoQuorum: // this node's state may be older than the rollback
			bar.note("waiting: the cluster has no quorum")
		case now == nil || now.UndoID != r.UndoID || now.Paused:
			return true
		case now.Why != "":
			bar.note("waiting: " + now.Why)
		default:
			bar.update("rollback of "+v.Name, now.Done, now.Size)
		}
		return false
	})
	if err != nil {
		return false, err
	}
	unfinished := func(why string) error {
		return api.Errorf(api.CodeConflict, advice.Run("volume show %s", v.Name), "the rollback of volume %s %s", v.Name, why)
	}
	if now := v.Rollback; now != nil && now.UndoID == r.UndoID {
		return false, unfinished("is paused: " + now.Why)
	} else if now != nil {
		return false, unfinished("was replaced by a rollback to snapshot " + now.Snapshot)
	}
	read := api.RouteGetSnapshot.With(api.OfSnapshot[api.None]{Volume: v.UUID, Name: r.UndoID})
	undo, err := poll.Until(ctx, a.longWait(), reader(a, read), func(api.Snapshot) (bool, error) { return true, nil })
	switch {
	case err != nil && api.AsError(err).Code != api.CodeNotFound:
		return false, err
	case undo.RollbackAborted:
		return false, unfinished("was aborted")
	case err != nil && r.Undo != "":
		return false, unfinished("may have been canceled, because its undo snapshot has failed or was removed")
	case undo.State != api.SnapshotReady:
		return false, nil
	}
	return true, nil
}

// awaitRemount waits until the hosts have mounted the managed filesystem of a volume after a rollback.
func (a *app) awaitRemount(ctx context.Context, volume string) error {
	// A tenant may not read this list, and has no managed filesystems.
	all, _ := getInTime(ctx, a, api.RouteListManagedFilesystems)
	for _, f := range all.Items {
		if f.Volume != volume || !slices.ContainsFunc(f.Hosts, func(h api.FilesystemHost) bool { return h.State == api.MountMounting }) {
			continue
		}
		if _, err := a.awaitFS(ctx, f, fsGoal{pending: notMountedYet, ready: true}); err != nil {
			return api.Errorf(api.AsError(err).Code, advice.Run("fs show %s", f.Name), "volume %s was rolled back, but: %s",
				volume, api.AsError(err).Message)
		}
	}
	return nil
}
