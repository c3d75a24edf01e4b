package verbs

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { subcommand("node", (*app).nodeEvacuateCmd) }

func (a *app) nodeEvacuateCmd() *cobra.Command {
	var dryRun, noWait bool
	c := a.verb("evacuate NAME", "Drain a node and move its replicas to other nodes", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if a.format == "name" {
			return usagef("", "node evacuate: -o name is not supported by this command")
		}
		ctx, node := c.Context(), args[0]
		read := api.RouteGetEvacuation.With(api.ByName{Name: node})
		r, err := sendInTime(ctx, a, read)
		if err != nil {
			return err
		}
		if dryRun {
			return a.printRelocation(r, fmt.Sprintf("evacuation: %s; replicas on %s: %d", r.State, clean(node), len(r.Moves)))
		}
		for i := range r.Moves {
			if m := &r.Moves[i]; m.State == api.MoveSkipped {
				fmt.Fprintln(a.Err, clean("warning: volume "+m.Volume+": "+m.Reason))
			}
		}
		if r.State == api.RelocationIdle {
			if err := a.confirm(ctx, "drain node "+node+" and move its replicas to other nodes"); err != nil {
				return err
			}
			if r, err = callInTime(ctx, a, api.RouteStartEvacuation, api.ByName{Name: node}); err != nil {
				return err
			}
		}
		show := advice.Run("node evacuate %s --dry-run", node)
		if noWait {
			return a.printOutcome(r, "node "+node+" is being evacuated; to see the progress, run "+show)
		}
		return a.followRelocation(ctx, r, read, "the evacuation of "+node, show)
	}
	c.Long = `Drain a node, and move each of its replicas to another node that has room. A
replica is removed only when its replacement is in sync. The node may be down.

The cluster carries out the evacuation, so it continues if this command is
interrupted or the leader changes. Run the command again to keep watching. The
node gets no new replicas until you run "clusteradm node undrain", which also
stops an unfinished evacuation.`
	c.Example = "  clusteradm node evacuate n3 --dry-run\n  clusteradm node evacuate n3"
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show the moves that remain and change nothing")
	c.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the evacuation has started")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}
