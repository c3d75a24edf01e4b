package verbs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/clustercheck"
)

func init() { subcommand("cluster", (*app).clusterCheckCmd) }

func (a *app) clusterCheckCmd() *cobra.Command {
	var uses []string
	c := a.verb("check", "Test the disks, links and fence devices, and measure a scratch volume", nil)
	c.Long = `Test the cluster, which takes up to a minute with three nodes. The command
measures the data disk of each node and the links between the nodes, and then
the speed of a scratch volume and the pause of a handover to each node. It
queries the status of every fence device, and names the part that limits the
speed. Each finding comes with its remedy.

The check is safe while hosts use the cluster, although they share the disks and
links with it. It never fences, moves only its own volume, and deletes that
volume even if you interrupt or kill the command. Run it on a node, or on a
machine that reaches the iSCSI ports.

The exit status is 0 if the check has passed, and 1 if it has findings.`
	c.Example = "  clusteradm cluster check\n  clusteradm cluster check --use gfs2,nfs -o json"
	c.Flags().StringSliceVar(&uses, "use", nil,
		"also check the nodes' packages and kernel modules for these uses: "+strings.Join(api.CheckUses, ", "))
	_ = c.RegisterFlagCompletionFunc("use", cobra.FixedCompletions(api.CheckUses, cobra.ShellCompDirectiveNoFileComp))
	c.RunE = func(c *cobra.Command, _ []string) error {
		for _, use := range uses {
			if !slices.Contains(api.CheckUses, use) {
				return flagUsage(c, fmt.Sprintf("invalid use %q: must be one of %s", use, strings.Join(api.CheckUses, ", ")))
			}
		}
		ctx := c.Context()
		if c.Flags().Changed("timeout") { // otherwise each step has its own limit
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, a.timeout)
			defer cancel()
		}
		return a.checkCluster(ctx, uses)
	}
	return c
}

func (a *app) checkCluster(ctx context.Context, uses []string) error {
	client, err := a.client()
	if err != nil {
		return err
	}
	bar := a.progress()
	r, err := clustercheck.Run(ctx, client, clustercheck.Options{Uses: uses, Progress: bar.note})
	bar.clear()
	switch {
	case err != nil && ctx.Err() != nil:
		return api.Errorf(api.CodeTimeout, "repeat the command without --timeout", "cluster check: not finished within %v", a.timeout)
	case err != nil:
		return err
	case a.format == "json" || a.format == "yaml":
		err = a.writeObject(a.Out, "ClusterCheck", r)
	case a.format == "name":
		for _, f := range r.Findings {
			fmt.Fprintln(a.Out, f.Code)
		}
	default:
		a.printCheckedNodes(r)
		a.printVerdict(r)
	}
	if err == nil && !r.OK {
		return exitStatus(1)
	}
	return err
}

// printCheckedNodes prints one row for each storage node.
func (a *app) printCheckedNodes(r *clustercheck.Report) {
	t := &table{colors: a.colors(a.Out)}
	t.head("NODE", false, false)
	t.head("DISK COMMIT", true, false)
	t.head("DISK WRITE", true, false)
	networks := slices.DeleteFunc(slices.Clone(clustercheck.Networks), func(n api.CheckNetwork) bool {
		return !slices.ContainsFunc(r.Links, func(l clustercheck.Link) bool { return l.Network == n })
	})
	for _, network := range networks {
		t.head(strings.ToUpper(string(network))+" LINK", true, false)
	}
	t.head("HANDOVER PAUSE", true, false)
	for _, n := range r.Nodes {
		if !n.Storage {
			continue
		}
		row := []string{n.Name, "-", "-"}
		if n.Disk != nil && n.Disk.Speed != nil {
			row = []string{n.Name, clustercheck.Latency(n.Disk.Speed.Commit), clustercheck.Rate(n.Disk.Speed.BytesPerSecond)}
		}
		for _, network := range networks {
			row = append(row, portRate(r.Links, n.Name, network))
		}
		pause := "-"
		if n.HandoverPause > 0 {
			pause = clustercheck.Latency(n.HandoverPause)
		}
		t.row(append(row, pause)...)
	}
	t.write(a.Out, "")
}

// portRate formats the rate of a node's port in its slower direction. Each direction counts with its fastest peer, so
// that a bad port shows only in its own row.
func portRate(links []clustercheck.Link, node string, network api.CheckNetwork) string {
	var sent, received int64
	for _, l := range links {
		if l.Network == network && l.From == node {
			sent = max(sent, l.BytesPerSecond)
		}
		if l.Network == network && l.To == node {
			received = max(received, l.BytesPerSecond)
		}
	}
	if min(sent, received) == 0 {
		return "-"
	}
	return clustercheck.Rate(min(sent, received))
}

func (a *app) printVerdict(r *clustercheck.Report) {
	f := fields{colors: a.colors(a.Out)}
	if v := r.Volume; v != nil && v.Speed != nil {
		f.add("scratch volume", fmt.Sprintf("%s, %.0f commits/s of %s, on %s", clustercheck.Rate(v.Speed.BytesPerSecond),
			v.Speed.CommitsPerSecond, clustercheck.Latency(v.Speed.Commit), join(v.Replicas)), false)
	}
	for _, l := range r.Limits {
		f.add("limit of "+l.Of, l.What, false)
	}
	failed := slices.DeleteFunc(slices.Clone(r.Fence), func(s api.FenceDeviceStatus) bool { return s.Error == "" && s.Skipped == "" })
	devices := "none configured"
	if len(r.Fence) > 0 {
		devices = fmt.Sprintf("%d of %d plugs have reported their status", len(r.Fence)-len(failed), len(r.Fence))
	}
	f.add("fence devices", devices, false)
	if len(r.Uses) > 0 {
		f.add("software checked for", join(r.Uses), false)
	}
	fmt.Fprintln(a.Out)
	f.write(a.Out)
	fmt.Fprintln(a.Out)
	for _, note := range r.Notes {
		fmt.Fprintln(a.Out, "note: "+clean(note))
	}
	for _, x := range r.Findings {
		fmt.Fprintf(a.Out, "%s %s\n  remedy: %s\n", f.colors.paint(bad, string(x.Code)+":"), clean(x.What), clean(x.Remedy))
	}
	result := f.colors.paint(good, "has passed")
	if !r.OK {
		result = f.colors.paint(bad, "has failed")
	}
	fmt.Fprintf(a.Out, "cluster %s %s the check, which took %s\n", clean(r.Cluster), result, span(r.Took))
}
