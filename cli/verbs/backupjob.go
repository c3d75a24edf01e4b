package verbs

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func backupJobView() view[api.BackupJob] {
	return view[api.BackupJob]{
		kind: "BackupJob",
		name: func(j api.BackupJob) string { return j.ID },
		cols: []col[api.BackupJob]{
			{head: "ID", cell: func(j api.BackupJob) string { return j.ID }},
			{head: "KIND", cell: func(j api.BackupJob) string { return string(j.Kind) }},
			{head: "REPOSITORY", cell: func(j api.BackupJob) string { return j.Repository }},
			{head: "VOLUME", cell: func(j api.BackupJob) string { return dash(j.Volume) }},
			{head: "STATE", state: true, cell: func(j api.BackupJob) string { return string(j.State) }},
			{head: "PROGRESS", cell: func(j api.BackupJob) string {
				if j.Size == 0 {
					return "-"
				}
				return fmt.Sprintf("%d%% of %s", 100*j.Done/j.Size, size.Format(j.Size))
			}},
			{head: "BACKUP", wide: true, cell: func(j api.BackupJob) string { return dash(j.Backup) }},
			{head: "NODE", wide: true, cell: func(j api.BackupJob) string { return dash(j.Node) }},
			{head: "BEGAN", wide: true, cell: func(j api.BackupJob) string { return when(j.Began) }},
			{head: "ENDED", wide: true, cell: func(j api.BackupJob) string { return when(j.Ended) }},
			{head: "DETAIL", cell: func(j api.BackupJob) string { return cmp.Or(j.Why, j.Result, "-") }},
			{head: "LOST", wide: true, cell: func(j api.BackupJob) string { return dash(strings.Join(lostRanges(j.Loss), ", ")) }},
			{head: "NEXT", wide: true, cell: func(j api.BackupJob) string { return dash(j.Next) }},
		},
	}
}

func (a *app) backupJobCmd() *cobra.Command {
	list := a.listVerb("list", "List the unfinished and the recent jobs", listPrinter(a, api.RouteListBackupJobs, backupJobView()))
	show := a.verb("show JOB", "Show a job", objectPrinter(a, byID(api.RouteGetBackupJob), backupJobView()))
	wait := a.verb("wait JOB", "Wait for the end of a job, and fail unless it succeeds", nil)
	wait.RunE = func(c *cobra.Command, args []string) error { return a.followBackupJob(c.Context(), args[0]) }
	stop := a.verb("stop JOB", "Stop a job, and delete its incomplete backup or volume",
		func(ctx context.Context, args []string) error {
			if _, err := call(ctx, a, api.RouteStopBackupJob, api.ByID{ID: args[0]}); err != nil {
				return err
			}
			j, err := a.awaitBackupJob(ctx, args[0], func(api.BackupJob) {})
			if err != nil {
				return err
			}
			return printOne(a, j, backupJobView())
		})
	for _, c := range []*cobra.Command{show, wait, stop} {
		c.ValidArgsFunction = complete(a, api.RouteListBackupJobs, func(j api.BackupJob) string { return j.ID })
	}
	return a.group(&cobra.Command{Use: "job", Short: "Manage running backups, verifications, restores and removals"},
		list, show, wait, stop)
}

// jobRequest is a request that starts a backup job.
type jobRequest = api.Request[api.BackupJob]

// backupJobVerb returns a command that starts a job with the result of request, and waits for it.
func (a *app) backupJobVerb(use, short, long string,
	request func(*cobra.Command, []string) (jobRequest, error)) *cobra.Command {
	c := a.verb(use, short, nil)
	c.Long = long + `

The command waits for the job, however long it takes. The job runs in the cluster
and continues if you interrupt the command; see "clusteradm backup job".`
	noWait := c.Flags().Bool("no-wait", false, "start the job and return")
	c.RunE = func(c *cobra.Command, args []string) error {
		start, err := request(c, args)
		if err != nil {
			return err
		}
		return a.runBackupJob(c.Context(), start, *noWait)
	}
	return c
}

// followBackupJob shows the progress and then the result of a job.
func (a *app) followBackupJob(ctx context.Context, id string) error {
	bar, waiting := a.progress(), false
	j, err := a.awaitBackupJob(ctx, id, func(j api.BackupJob) {
		if j.State == api.TaskWaiting && !waiting {
			bar.clear()
			a.warn(fmt.Sprintf("job %s is waiting: %s", j.ID, j.Why))
		}
		waiting = j.State == api.TaskWaiting
		bar.update(string(j.Kind)+" "+j.Volume, j.Done, j.Size)
	})
	switch bar.clear(); {
	case ctx.Err() != nil:
		a.warn("the job continues; to stop it, run " + advice.Run("backup job stop %s", id))
		return ctx.Err()
	case err != nil:
		return err
	case j.State != api.TaskDone:
		return api.Errorf(api.CodeRefused, j.Next, "%s", cmp.Or(j.Why, "job "+j.ID+" was stopped"))
	case a.format != "table":
		return printOne(a, j, backupJobView())
	}
	fmt.Fprintln(a.Out, clean(j.Result))
	for _, text := range lostRanges(j.Loss) {
		fmt.Fprintln(a.Out, "lost: bytes", text)
	}
	return nil
}

// lostRanges returns the first and the last byte of each range. The argument may be nil.
func lostRanges(loss *api.BackupLoss) (out []string) {
	if loss != nil {
		for _, r := range loss.Ranges {
			out = append(out, fmt.Sprintf("%d to %d", r.Offset, r.Offset+r.Length-1))
		}
	}
	return out
}

// awaitBackupJob polls a job until it has ended. It tolerates errors for as long as --timeout, because
// the job survives a change of the leader.
func (a *app) awaitBackupJob(ctx context.Context, id string, observe func(api.BackupJob)) (api.BackupJob, error) {
	return poll.Until(ctx, a.longWait(), reader(a, api.RouteGetBackupJob.With(api.ByID{ID: id})), func(j api.BackupJob) (bool, error) {
		if !j.State.Finished() {
			observe(j)
		}
		return j.State.Finished(), nil
	})
}

// runBackupJob starts a job, and waits for it unless noWait is set.
func (a *app) runBackupJob(ctx context.Context, start jobRequest, noWait bool) error {
	j, err := sendInTime(ctx, a, start)
	if err != nil {
		return err
	}
	a.warn(j.Warning)
	if noWait {
		return printOne(a, j, backupJobView())
	}
	return a.followBackupJob(ctx, j.ID)
}
