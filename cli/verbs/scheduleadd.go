package verbs

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

const whenHelp = `--when accepts these forms, in the time zone of --time-zone:
  hourly, daily, weekly, monthly   at minute 0, at midnight, on Sunday, on day 1
  yearly, midnight                 on January 1, at midnight; each may begin with @
  "daily 02:30", "sunday 03:00"    at that time; also with weekly, monthly, yearly
  "every 6h"                       at a fixed interval, whatever the time zone
  "30 2 * * 1-5"                   a cron expression with five fields

Runs never overlap. If runs were missed because the cluster was down, one run
makes up for them. "clusteradm status" reports a failed or overdue run.`

func (a *app) scheduleAddCmd() *cobra.Command {
	return a.group(&cobra.Command{Use: "add", Short: "Add a schedule", Long: "Add a schedule.\n\n" + whenHelp},
		a.scheduleAddSnapshotCmd(), a.scheduleAddBackupCmd(), a.scheduleAddScrubCmd(), a.scheduleAddSaveCmd())
}

// scheduleAddJobCmd returns the command that adds a schedule for one kind of job. The function job
// validates the job's own flags and returns its parameters.
func (a *app) scheduleAddJobCmd(kind, short, long string, job func(*cobra.Command) (api.ScheduleJob, error)) *cobra.Command {
	var q api.ScheduleCreate
	var c *cobra.Command
	c = a.verb(kind+" NAME", short, func(ctx context.Context, args []string) (err error) {
		if q.When == "" || q.TimeZone == "" {
			return flagUsage(c, "--when is required, and --time-zone must not be empty")
		}
		q.Name = args[0]
		if q.ScheduleJob, err = job(c); err != nil {
			return err
		}
		s, err := call(ctx, a, api.RouteCreateSchedule, q)
		if err != nil {
			return err
		}
		a.warn(s.Warning)
		return printOne(a, s, scheduleView())
	})
	c.Long = long + "\n\n" + whenHelp
	c.Flags().StringVar(&q.When, "when", "", `when to run, such as daily, "sunday 03:00" or "30 2 * * *" (required)`)
	c.Flags().StringVar(&q.TimeZone, "time-zone", "UTC", "time zone of --when, such as Europe/Berlin")
	onlyOnce(c, "when", "time-zone")
	return c
}

func flagUsage(c *cobra.Command, problem string) error {
	return usagef(c.CommandPath()+" --help", "%s: %s", commandName(c), problem)
}

// emptyName reports whether a list flag was given without a name, for example from an unset shell
// variable. That must not select all objects.
func emptyName(c *cobra.Command, flag string, names []string) bool {
	return c.Flags().Changed(flag) && (len(names) == 0 || slices.Contains(names, ""))
}

func (a *app) scheduleAddScrubCmd() *cobra.Command {
	var p api.ScrubJob
	var rate sizeFlag
	c := a.scheduleAddJobCmd(api.JobScrub, "Scrub volumes regularly",
		`Scrub all volumes, or those named with --volume, a few at a time. A volume with
checksums is scrubbed as by "volume scrub". The replicas of a volume without
checksums are compared as by "volume verify". Other volumes are skipped, and
"schedule show" lists them with the reason.`,
		func(c *cobra.Command) (api.ScheduleJob, error) {
			switch {
			case emptyName(c, "volume", p.Volumes):
				return api.ScheduleJob{}, flagUsage(c, "--volume must not be empty")
			case p.Parallel < 1:
				return api.ScheduleJob{}, flagUsage(c, "--parallel must be at least 1")
			}
			p.Rate = int64(rate)
			return api.ScheduleJob{Scrub: &p}, nil
		})
	c.Example = "  clusteradm schedule add scrub monthly-scrub --when monthly --rate 50M"
	c.Flags().StringSliceVar(&p.Volumes, "volume", nil, "scrub this volume; can be repeated (default: all volumes)")
	c.Flags().IntVar(&p.Parallel, "parallel", 2, "number of volumes to scrub at a time")
	c.Flags().Var(&rate, "rate", "maximum bytes per second for each volume, such as 50M (default: no limit)")
	onlyOnce(c, "parallel", "rate")
	return c
}

func (a *app) scheduleAddSaveCmd() *cobra.Command {
	p := api.SaveJob{Keep: 14}
	c := a.scheduleAddJobCmd(api.JobSave, "Back up the cluster configuration regularly",
		`Back up the cluster configuration regularly, as "cluster save" does. Every voter,
except a witness, writes its own file to --dir and keeps its newest files. Only
files that the schedule has written are deleted.

The directory and the passphrase file must exist on each of these nodes, and all
must have the same passphrase. The cluster stores only the path of the file.
Keep the passphrase outside the cluster too, because a restore needs it.`,
		func(c *cobra.Command) (api.ScheduleJob, error) {
			switch {
			case !filepath.IsAbs(p.Directory) || !filepath.IsAbs(p.PassphraseFile):
				return api.ScheduleJob{}, flagUsage(c, "--dir and --passphrase-file must be absolute paths on the nodes")
			case emptyName(c, "node", p.Nodes):
				return api.ScheduleJob{}, flagUsage(c, "--node must not be empty")
			case p.Keep < 1:
				return api.ScheduleJob{}, flagUsage(c, "--keep must be at least 1")
			}
			return api.ScheduleJob{Save: &p}, nil
		})
	c.Example = "  clusteradm schedule add save nightly --when daily --dir /backup --passphrase-file /root/passphrase"
	f := c.Flags()
	f.StringVar(&p.Directory, "dir", "", "write the files to this directory on each node (required)")
	f.StringVar(&p.PassphraseFile, "passphrase-file", "", "read the passphrase from this file on each node (required)")
	keepNewestFlag(c, &p.Keep, "number of files that each node keeps")
	f.StringSliceVar(&p.Nodes, "node", nil, "save on this node; can be repeated (default: all voters)")
	onlyOnce(c, "dir", "passphrase-file")
	a.completeNodes(c, "node")
	return c
}
