package verbs

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { noun((*app).scheduleCmd) }

// runSummary formats the counts of a run.
func runSummary(r api.ScheduleRun) string {
	text := fmt.Sprintf("%d of %d done", r.Done, r.Total)
	for _, x := range []struct {
		n    int
		what string
	}{{r.Damaged, "damaged"}, {r.Skipped, "skipped"}, {r.Failed, "failed"}} {
		if x.n > 0 {
			text += fmt.Sprintf(", %d %s", x.n, x.what)
		}
	}
	return text
}

// jobSummary formats the parameters of a schedule's job.
func jobSummary(s api.Schedule) string {
	listOr := func(names []string, all string) string {
		if len(names) == 0 {
			return all
		}
		return join(names)
	}
	switch {
	case s.Snapshot != nil:
		return snapshotJobSummary(s.Snapshot)
	case s.Scrub != nil:
		text := fmt.Sprintf("%s, %d at a time", listOr(s.Scrub.Volumes, "all volumes"), s.Scrub.Parallel)
		if s.Scrub.Rate > 0 {
			text += ", each at " + size.Format(s.Scrub.Rate) + "/s"
		}
		return text
	case s.Backup != nil:
		return backupScheduleSummary(s.Backup)
	case s.Save != nil:
		return fmt.Sprintf("newest %d in %s on %s, passphrase from %s", s.Save.Keep, s.Save.Directory,
			listOr(s.Save.Nodes, "all voters"), s.Save.PassphraseFile)
	}
	return "-"
}

func scheduleView() view[api.Schedule] {
	last := func(cell func(api.ScheduleRun) string) func(api.Schedule) string {
		return func(s api.Schedule) string {
			if len(s.Runs) == 0 {
				return "-"
			}
			return cell(s.Runs[0])
		}
	}
	return view[api.Schedule]{
		kind: "Schedule",
		name: func(s api.Schedule) string { return s.Name },
		cols: []col[api.Schedule]{
			{head: "NAME", cell: func(s api.Schedule) string { return s.Name }},
			{head: "JOB", cell: func(s api.Schedule) string { return s.Job }},
			{head: "WHEN", cell: func(s api.Schedule) string { return cmp.Or(s.RunsAs, s.When) + " (" + s.TimeZone + ")" }},
			{head: "NEXT-RUN", cell: func(s api.Schedule) string { return when(s.Next) }},
			{head: "LAST-RUN", cell: last(func(r api.ScheduleRun) string { return when(r.Began) })},
			{head: "STATE", state: true, cell: last(func(r api.ScheduleRun) string { return string(r.State) })},
			{head: "RESULT", cell: last(runSummary)},
			{head: "SETTINGS", wide: true, cell: jobSummary},
		},
		more: printRuns,
	}
}

// printRuns prints the items of the last run, and the recent runs.
func printRuns(w io.Writer, a *app, s api.Schedule) {
	if len(s.Runs) == 0 {
		return
	}
	if last := s.Runs[0]; len(last.Items) > 0 {
		fmt.Fprintln(w)
		tableOf(a, last.Items, view[api.RunItem]{cols: []col[api.RunItem]{
			{head: "NAME", cell: func(x api.RunItem) string { return x.Name }},
			{head: "STATE", state: true, cell: func(x api.RunItem) string { return string(x.State) }},
			{head: "DETAIL", cell: func(x api.RunItem) string { return dash(x.Detail) }},
			{head: "NEXT", wide: true, cell: func(x api.RunItem) string { return dash(x.Next) }},
		}}).write(w, "")
		if more := last.Done + last.Skipped + last.Failed - len(last.Items); more > 0 {
			fmt.Fprintf(w, "and %d more\n", more)
		}
	}
	fmt.Fprintln(w)
	tableOf(a, s.Runs, view[api.ScheduleRun]{cols: []col[api.ScheduleRun]{
		{head: "RUN", right: true, cell: func(r api.ScheduleRun) string { return strconv.FormatUint(r.Number, 10) }},
		{head: "DUE", cell: func(r api.ScheduleRun) string { return when(r.Due) }},
		{head: "BEGAN", cell: func(r api.ScheduleRun) string { return when(r.Began) }},
		{head: "ENDED", cell: func(r api.ScheduleRun) string { return when(r.Ended) }},
		{head: "STATE", state: true, cell: func(r api.ScheduleRun) string { return string(r.State) }},
		{head: "RESULT", cell: runSummary},
	}}).write(w, "")
}

func (a *app) scheduleCmd() *cobra.Command {
	list := a.listVerb("list", "List the schedules with their last and next runs", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListSchedules)
		if err != nil {
			return err
		}
		return printList(a, l, scheduleView())
	})
	show := a.verb("show NAME", "Show a schedule and the results of its recent runs",
		func(ctx context.Context, args []string) error {
			s, err := call(ctx, a, api.RouteGetSchedule, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			return printOne(a, s, scheduleView())
		})
	stop := a.verb("stop NAME", "Stop the current run of a schedule", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteStopSchedule, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	})
	remove := a.deleteVerb("remove NAME", "Remove a schedule and stop its run; saved files are kept", byName(api.RouteRemoveSchedule))
	run, edit := a.scheduleRunCmd(), a.scheduleEditCmd()
	for _, c := range []*cobra.Command{show, edit, run, stop, remove} {
		c.ValidArgsFunction = complete(a, api.RouteListSchedules, func(s api.Schedule) string { return s.Name })
	}
	return a.group(&cobra.Command{Use: "schedule", Short: "Manage regular snapshots, backups, scrubs and saves of the cluster"},
		a.scheduleAddCmd(), list, show, edit, run, stop, remove)
}

func (a *app) scheduleRunCmd() *cobra.Command {
	c := a.verb("run NAME", "Start a run of a schedule now", nil)
	c.Long = `Start a run of a schedule now, in addition to its regular runs. If a run is in
progress, no other run is started.

With --wait, the command waits for the end of the run, however long it takes,
and fails unless the run succeeds. The run continues if you interrupt it.`
	c.Example = "  clusteradm schedule run nightly --wait"
	wait := c.Flags().Bool("wait", false, "wait for the end of the run")
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		s, err := call(ctx, a, api.RouteRunSchedule, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		a.warn(s.Warning)
		if len(s.Runs) == 0 || !*wait {
			return printOne(a, s, scheduleView())
		}
		s, run, err := a.awaitRun(c.Context(), args[0], s.Runs[0].Number)
		if err != nil {
			return err
		}
		if err := printOne(a, s, scheduleView()); err != nil || run.State == api.RunOK {
			return err
		}
		return api.Errorf(api.CodeInternal, advice.Run("schedule show %s -o wide", s.Name),
			"run %d of schedule %s ended in the state %s: %s", run.Number, s.Name, run.State, runSummary(run))
	}
	return c
}

// awaitRun polls a schedule until one of its runs has ended. It tolerates errors for as long as
// --timeout, because the run survives a change of the leader.
func (a *app) awaitRun(ctx context.Context, name string, number uint64) (s api.Schedule, run api.ScheduleRun, err error) {
	lastSeen := time.Now()
	s, err = poll.Until(ctx, a.longWait(), reader(a, api.RouteGetSchedule.With(api.ByName{Name: name})), func(s api.Schedule) (bool, error) {
		if i := slices.IndexFunc(s.Runs, func(r api.ScheduleRun) bool { return r.Number == number }); i >= 0 {
			run, lastSeen = s.Runs[i], time.Now()
			return run.State != api.RunRunning, nil
		}
		if time.Since(lastSeen) <= a.timeout { // a node without quorum may not know the run yet
			return false, nil
		}
		return false, api.Errorf(api.CodeNotFound, advice.Run("schedule show %s", name), "run %d of schedule %s not found",
			number, name)
	})
	return s, run, err
}
