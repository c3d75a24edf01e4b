package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) scheduleEditCmd() *cobra.Command {
	c := a.verb("edit NAME", "Change settings of a schedule", nil)
	c.Long = `Change the given settings of a schedule, and keep its other settings and its runs.
The flags are those of "schedule add" for the schedule's kind of job. Each of
--volume, --selector and --service replaces the whole selection of volumes. Without
any selection, a schedule covers all volumes.

The command warns if the next run deletes more than before. If an operator lowers a
--keep flag or changes the times, the existing snapshots stay until an administrator
removes them. While a run is in progress, only --when can change.

` + whenHelp
	c.Example = `  clusteradm schedule edit hourly --keep 48 --keep-daily 7
  clusteradm schedule edit nightly-backup --when "daily 03:00" --unset volume`
	f := c.Flags()
	when := f.String("when", "", `when to run, such as daily, "sunday 03:00" or "30 2 * * *"`)
	zone := f.String("time-zone", "", "time zone of --when, such as Europe/Berlin")
	volumes := f.StringSlice("volume", nil, "cover this volume; can be repeated")
	selector := f.String("selector", "", "take snapshots of the volumes whose labels match these `TERMS`")
	tenant := f.String("tenant", "", "take snapshots only of the volumes of this tenant, or with - of those without a tenant")
	together := f.Bool("together", false, "take the snapshots of all volumes at the same point; --together=false ends that")
	var service api.ScheduledService
	scheduledServiceFlags(c, &service)
	var keep keepCounts
	keepFlags(c, "snapshot or backup", &keep, "number of most recent snapshots, backups or saves to keep")
	repository := f.String("repository", "", "write the backups to this repository")
	fullEvery := f.Int("full-every", 0, "write a full backup when a chain has this many backups")
	verify := f.Bool("verify", false, "read each new backup back before older backups are deleted; --verify=false ends that")
	noSave := f.Bool("no-save", false, "do not store the cluster's configuration with the backups; --no-save=false ends that")
	var rate int64
	f.Var((*sizeFlag)(&rate), "rate", "maximum bytes per second of a backup or a scrub, such as 50M")
	parallel := f.Int("parallel", 0, "number of volumes to scrub at a time")
	dir := f.String("dir", "", "write the saves to this directory on each node")
	passphraseFile := f.String("passphrase-file", "", "read the passphrase of the saves from this file on each node")
	nodes := f.StringSlice("node", nil, "save on this node; can be repeated")
	onlyOnce(c, "when", "time-zone", "selector", "tenant", "repository", "full-every", "rate", "parallel", "dir", "passphrase-file")
	a.completeNodes(c, "node")
	unsetNames := unsetFlag(c, map[string]string{"volume": "volume", "selector": "selector", "tenant": "tenant",
		"service": "service", "node": "node", "rate": "rate"})

	c.RunE = func(c *cobra.Command, args []string) error {
		unset, err := unsetNames()
		if err != nil {
			return err
		}
		err = refuseEmptyFlags(c, "when", "time-zone", "selector", "tenant", "service", "repository", "dir", "passphrase-file")
		if err != nil {
			return err
		}
		q := api.ScheduleEdit{When: ifGiven(c, "when", when), TimeZone: ifGiven(c, "time-zone", zone), JobEdit: api.JobEdit{
			Volumes:   orEmptyList(ifGiven(c, "volume", volumes), unset["volume"]),
			Selector:  orEmpty(ifGiven(c, "selector", selector), unset["selector"]),
			Tenant:    orEmpty(ifGiven(c, "tenant", tenant), unset["tenant"]),
			Service:   orEmpty(ifGiven(c, "service", &service.Service), unset["service"]),
			Nodes:     orEmptyList(ifGiven(c, "node", nodes), unset["node"]),
			MaxFreeze: ifGiven(c, "max-freeze", &service.MaxFreeze), Together: ifGiven(c, "together", together),
			Keep: ifGiven(c, "keep", &keep.newest), KeepHourly: ifGiven(c, "keep-hourly", &keep.hourly),
			KeepDaily: ifGiven(c, "keep-daily", &keep.daily), KeepWeekly: ifGiven(c, "keep-weekly", &keep.weekly),
			KeepMonthly: ifGiven(c, "keep-monthly", &keep.monthly), KeepYearly: ifGiven(c, "keep-yearly", &keep.yearly),
			Repository: ifGiven(c, "repository", repository), FullEvery: ifGiven(c, "full-every", fullEvery),
			Verify: ifGiven(c, "verify", verify), Rate: ifGiven(c, "rate", &rate), Parallel: ifGiven(c, "parallel", parallel),
			NoSave: ifGiven(c, "no-save", noSave), Directory: ifGiven(c, "dir", dir), PassphraseFile: ifGiven(c, "passphrase-file", passphraseFile)}}
		if unset["rate"] {
			q.Rate = new(int64(0))
		}
		belowOne := func(n *int) bool { return n != nil && *n < 1 }
		switch {
		case q == api.ScheduleEdit{}:
			return nothingToEdit(c)
		case emptyName(c, "volume", *volumes) || emptyName(c, "node", *nodes):
			return flagUsage(c, "--volume and --node must not be empty")
		case belowOne(q.Keep) || belowOne(q.FullEvery) || belowOne(q.Parallel):
			return flagUsage(c, "--keep, --full-every and --parallel must be at least 1")
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		s, err := call(ctx, a, api.RouteEditSchedule, withName(args[0], q))
		if err != nil {
			return err
		}
		a.warn(s.Warning)
		return printEdited(a, s, scheduleView(), s.Changed)
	}
	return c
}
