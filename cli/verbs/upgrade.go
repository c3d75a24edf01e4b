package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

func (a *app) upgradeCmd() *cobra.Command {
	status := a.verb("status", "Show the version of each node and whether a newer cluster format is available",
		func(ctx context.Context, _ []string) error {
			if a.format == "name" {
				return usagef("", "upgrade status: -o name is not supported by this command")
			}
			u, err := get(ctx, a, api.RouteGetUpgrade)
			if err != nil {
				return err
			}
			if a.format == "json" || a.format == "yaml" {
				u.APIVersion = api.Version
				return a.writeDoc(a.Out, u)
			}
			if u.Stale {
				fmt.Fprintln(a.Err,
					"note: there is no quorum; this is the last state that this node knows, and it may be out of date")
			}
			fmt.Fprintf(a.Out, "%s\n\n", upgradeText(u))
			cols := []col[api.UpgradeNode]{
				{head: "NODE", cell: func(n api.UpgradeNode) string { return n.Name }},
				{head: "MAX FORMAT", right: true, cell: func(n api.UpgradeNode) string {
					return strconv.FormatUint(uint64(n.Format), 10)
				}},
				{head: "VERSION", cell: func(n api.UpgradeNode) string { return dash(n.Version) }},
			}
			old := slices.ContainsFunc(u.Nodes, func(n api.UpgradeNode) bool { return len(n.OldWorkers) > 0 })
			if old {
				cols = append(cols, col[api.UpgradeNode]{head: "OLD WORKERS",
					cell: func(n api.UpgradeNode) string { return dash(clean(join(n.OldWorkers))) }})
			}
			tableOf(a, u.Nodes, view[api.UpgradeNode]{cols: cols}).write(a.Out, "")
			if old {
				fmt.Fprint(a.Out, oldWorkersText)
			}
			return nil
		})
	var stopped []string
	run := a.verb("run", "Complete a rolling upgrade by activating the newest cluster format",
		func(ctx context.Context, _ []string) error {
			request := api.RouteRunUpgrade.With(api.None{})
			if len(stopped) > 0 {
				request = api.RouteMigrate.With(api.Migrate{Stopped: stopped})
			}
			d, err := send(ctx, a, request)
			if err != nil {
				return err
			}
			return a.printDone(d, d.Message)
		})
	run.Long = `Activate the newest cluster format that every member supports. Until then,
upgraded nodes do not use features that older versions cannot handle, so any
node can run either version.

This step cannot be undone. Afterward, the cluster no longer admits a node that
runs an older version.

The command is refused while any member is not upgraded, even a member that is
down. The error names these members.

A cluster of release 0.3.0 or older is stopped and then migrated. That happens
automatically once every member runs this version. With --stopped, the command
starts the migration without the members that do not respond. It does not
activate the newest format.`
	run.Flags().StringSliceVar(&stopped, "stopped", nil, "migrate without these `nodes`, which you have confirmed to be stopped")
	run.Example = "  clusteradm upgrade status\n  clusteradm upgrade run\n  clusteradm upgrade run --stopped n3"
	return a.group(&cobra.Command{Use: "upgrade", Short: "Manage rolling upgrades"},
		status, run)
}

// oldWorkersText explains how to restart the workers that an upgrade left running.
const oldWorkersText = `
The old workers run the previous version or configuration until their node is rebooted.
To restart them now, one node at a time, run:
  clusteradm upgrade restart-workers
`

// oldWorkers describes the nodes on which an upgrade has left workers running.
func oldWorkers(nodes []api.Node) (out []string) {
	for _, n := range nodes {
		if len(n.OldWorkers) > 0 {
			out = append(out, join(n.OldWorkers)+" on "+n.Name)
		}
	}
	return out
}

func upgradeText(u api.Upgrade) string {
	s := fmt.Sprintf("cluster format %d is active", u.Format.InForce)
	switch {
	case u.Format.Known >= clusterformat.Migration && u.Format.InForce < clusterformat.Oldest:
		s += "; to see what the migration waits for, run: clusteradm status"
	case u.Format.Possible > u.Format.InForce:
		s += fmt.Sprintf("; to activate format %d, run: clusteradm upgrade run", u.Format.Possible)
	case len(u.Missing) > 0:
		s += "; to use a newer format, upgrade clusterd on " + clean(join(u.Missing))
	default:
		s += ", and is the newest format that the nodes support"
	}
	return s
}
