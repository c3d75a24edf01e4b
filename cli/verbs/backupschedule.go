package verbs

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) scheduleAddBackupCmd() *cobra.Command {
	var p api.BackupSchedule
	keep := keepCounts{newest: 14}
	c := a.scheduleAddJobCmd(api.JobBackup, "Back up volumes regularly",
		`Back up all volumes, or those named with --volume, one or two at a time. After
each successful backup, the schedule deletes its own older backups of that
volume. It keeps the backups that a --keep flag covers, and every backup that
another backup depends on.

The volumes of one service are backed up from one snapshot. With --together, so are
all named volumes, or else all volumes of each owner.

With --service, each run backs up the volumes of that service from one consistent
snapshot, which it takes as "service snapshot" does.`,
		func(c *cobra.Command) (api.ScheduleJob, error) {
			p.Keep, p.KeepHourly, p.KeepDaily = keep.newest, keep.hourly, keep.daily
			p.KeepWeekly, p.KeepMonthly, p.KeepYearly = keep.weekly, keep.monthly, keep.yearly
			switch {
			case p.Repository == "":
				return api.ScheduleJob{}, flagUsage(c, "--repository is required")
			case emptyName(c, "volume", p.Volumes):
				return api.ScheduleJob{}, flagUsage(c, "--volume must not be empty")
			case emptyName(c, "service", []string{p.Service}):
				return api.ScheduleJob{}, flagUsage(c, "--service must not be empty")
			case p.Keep < 1 || p.FullEvery < 1:
				return api.ScheduleJob{}, flagUsage(c, "--keep and --full-every must be at least 1")
			}
			return api.ScheduleJob{Backup: &p}, nil
		})
	c.Example = `  clusteradm schedule add backup nightly-backup --when "daily 02:00" --repository offsite --keep 30`
	f := c.Flags()
	f.StringVar(&p.Repository, "repository", "", "write the backups to this repository (required)")
	f.StringSliceVar(&p.Volumes, "volume", nil, "back up this volume; can be repeated (default: all volumes)")
	keepFlags(c, "backup", &keep, "number of backups to keep for each volume")
	f.IntVar(&p.FullEvery, "full-every", 14, "write a full backup when a chain has this many backups")
	f.BoolVar(&p.Verify, "verify", false, "read each new backup back before older backups are deleted")
	f.BoolVar(&p.NoSave, "no-save", false, "do not store the cluster's configuration and secrets in the repository")
	f.Var((*sizeFlag)(&p.Rate), "rate", backupRateUsage)
	f.BoolVar(&p.Together, "together", false, "back up all volumes from one snapshot")
	scheduledServiceFlags(c, &p.ScheduledService)
	onlyOnce(c, "repository", "full-every", "rate")
	return c
}

// backupScheduleSummary formats the parameters of a schedule of backups.
func backupScheduleSummary(p *api.BackupSchedule) string {
	text := fmt.Sprintf("%s to %s, %s, full every %d",
		cmp.Or(suffix("service ", p.Service), strings.Join(p.Volumes, ","), "all volumes"), p.Repository,
		keepCounts{p.Keep, p.KeepHourly, p.KeepDaily, p.KeepWeekly, p.KeepMonthly, p.KeepYearly}, p.FullEvery)
	if p.Together {
		text += ", together"
	}
	if p.Verify {
		text += ", verified"
	}
	if p.NoSave {
		text += ", without saves"
	}
	if p.Rate > 0 {
		text += ", at " + size.Format(p.Rate) + "/s"
	}
	return text
}
