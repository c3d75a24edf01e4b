package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) upgradeCmd() *cobra.Command {
	status := a.verb("status", "show which program each node runs, and whether a newer cluster format is possible",
		func(ctx context.Context, _ []string) error {
			if a.format == "name" {
				return usagef("", "upgrade status: -o name is for lists")
			}
			u, err := get[api.Upgrade](ctx, a, api.PathUpgrade)
			if err != nil {
				return err
			}
			if a.format == "json" || a.format == "yaml" {
				u.APIVersion = api.Version
				return a.writeDoc(a.Out, u)
			}
			if u.Stale {
				fmt.Fprintln(a.Err, "note: no quorum; read from this node's own copy")
			}
			fmt.Fprintf(a.Out, "%s\n\n", upgradeText(u))
			cols := []col[api.UpgradeNode]{
				{head: "NODE", cell: func(n api.UpgradeNode) string { return n.Name }},
				{head: "KNOWS FORMAT", right: true, cell: func(n api.UpgradeNode) string { return strconv.FormatUint(uint64(n.Format), 10) }},
				{head: "PROGRAM", cell: func(n api.UpgradeNode) string { return dash(n.Version) }},
			}
			old := slices.ContainsFunc(u.Nodes, func(n api.UpgradeNode) bool { return len(n.OldWorkers) > 0 })
			if old {
				cols = append(cols, col[api.UpgradeNode]{head: "STILL OLD",
					cell: func(n api.UpgradeNode) string { return dash(clean(join(n.OldWorkers))) }})
			}
			tableOf(a, u.Nodes, view[api.UpgradeNode]{cols: cols}).write(a.Out, "")
			if old {
				fmt.Fprint(a.Out, oldWorkersText)
			}
			return nil
		})
	run := a.verb("run", "end a rolling upgrade: use the newest cluster format that every node knows",
		func(ctx context.Context, _ []string) error {
			d, err := post[api.Done](ctx, a, api.PathUpgrade, struct{}{})
			if err != nil {
				return err
			}
			return a.printDone(d, d.Message)
		})
	run.Long = `Put the newest cluster format in force that the program of every member knows. Until
then nodes with a new program do without what an old one would not understand, so that
either can be started on a node. There is no way back: a node with an older program is not
let in any more.

It is refused, with names, while a member is not upgraded, also one that is down.`
	run.Example = "  clusteradm upgrade status\n  clusteradm upgrade run"
	return a.group(&cobra.Command{Use: "upgrade", Short: "the cluster format, after new programs were installed"},
		status, run)
}

// oldWorkersText explains how to restart the workers that an upgrade left running.
const oldWorkersText = `
These processes run the old program until their machine is rebooted, or until you run there:
  systemctl stop clusterd && systemctl start clusterd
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
	s := fmt.Sprintf("cluster format %d is in force", u.Format.InForce)
	switch {
	case u.Format.Possible > u.Format.InForce:
		s += fmt.Sprintf(", %d is possible: clusteradm upgrade run", u.Format.Possible)
	case len(u.Missing) > 0:
		s += "; for a newer one, upgrade clusterd on " + clean(join(u.Missing))
	default:
		s += ", the newest that the nodes know"
	}
	return s
}
