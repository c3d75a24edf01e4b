package verbs

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) scheduleAddSnapshotCmd() *cobra.Command {
	var p api.SnapshotJob
	keep := keepCounts{newest: 24}
	c := a.scheduleAddJobCmd(api.JobSnapshot, "Take snapshots regularly",
		`Take snapshots of all volumes, or of those chosen with --volume or --selector.
Each snapshot is named after the schedule and the time in UTC. After a successful
snapshot, the schedule removes its own snapshots of that volume that none of the
--keep flags covers. Removing the schedule keeps its snapshots.

A selector matches only the volumes without a tenant, or those of --tenant.

With --service, each run takes a consistent snapshot of that service's volumes,
as "service snapshot" does.`,
		func(c *cobra.Command) (api.ScheduleJob, error) {
			p.Keep, p.KeepHourly, p.KeepDaily = keep.newest, keep.hourly, keep.daily
			p.KeepWeekly, p.KeepMonthly, p.KeepYearly = keep.weekly, keep.monthly, keep.yearly
			switch {
			case emptyName(c, "volume", p.Volumes), emptyName(c, "selector", []string{p.Selector}):
				return api.ScheduleJob{}, flagUsage(c, "--volume and --selector must not be empty")
			case emptyName(c, "service", []string{p.Service}):
				return api.ScheduleJob{}, flagUsage(c, "--service must not be empty")
			case emptyName(c, "tenant", []string{p.Tenant}):
				return api.ScheduleJob{}, flagUsage(c, "--tenant must not be empty")
			case p.Keep < 1:
				return api.ScheduleJob{}, flagUsage(c, "--keep must be at least 1")
			}
			return api.ScheduleJob{Snapshot: &p}, nil
		})
	c.Example = "  clusteradm schedule add snapshot hourly --when hourly --keep 24 --keep-daily 7"
	f := c.Flags()
	f.StringSliceVar(&p.Volumes, "volume", nil, "take snapshots of this volume; can be repeated (default: all volumes)")
	f.StringVar(&p.Selector, "selector", "", "take snapshots of the volumes whose labels match these `TERMS`")
	f.StringVar(&p.Tenant, "tenant", "", "cover only the volumes of this tenant, or with - only those without a tenant")
	f.BoolVar(&p.Together, "together", false, "take the snapshots of all volumes at the same point")
	keepFlags(c, "snapshot", &keep, "number of most recent snapshots to keep")
	scheduledServiceFlags(c, &p.ScheduledService)
	onlyOnce(c, "selector", "tenant")
	return c
}

// scheduledServiceFlags adds the flags with which a schedule covers a service.
func scheduledServiceFlags(c *cobra.Command, p *api.ScheduledService) {
	c.Flags().StringVar(&p.Service, "service", "", "cover the volumes of this service, with a consistent snapshot")
	c.Flags().DurationVar(&p.MaxFreeze, "max-freeze", 0,
		"with --service, hold the service's writes for at most this long (default: "+api.DefaultFreeze.String()+")")
	onlyOnce(c, "service", "max-freeze")
}

func snapshotJobSummary(p *api.SnapshotJob) string {
	text := cmp.Or(suffix("service ", p.Service), strings.Join(p.Volumes, ","), suffix("volumes with ", p.Selector), "all volumes")
	if p.Tenant == api.NoTenant {
		text += " without a tenant"
	} else {
		text += suffix(" of tenant ", p.Tenant)
	}
	if p.Together {
		text += " together"
	}
	return text + ", " + keepCounts{p.Keep, p.KeepHourly, p.KeepDaily, p.KeepWeekly, p.KeepMonthly, p.KeepYearly}.String()
}
