package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { subcommand("cluster", (*app).rebalanceCmd) }

func (a *app) rebalanceCmd() *cobra.Command {
	var dryRun, show, stop, noWait bool
	c := a.verb("rebalance", "Spread replicas and primaries across the nodes and failure domains", nil)
	c.RunE = func(c *cobra.Command, _ []string) error {
		ctx, modes := c.Context(), 0
		for _, set := range []bool{dryRun, show, stop, noWait} {
			if set {
				modes++
			}
		}
		switch {
		case modes > 1:
			return usagef("clusteradm cluster rebalance --help",
				"cluster rebalance: use only one of --dry-run, --status, --stop and --no-wait")
		case a.format == "name":
			return usagef("", "cluster rebalance: -o name is not supported by this command")
		case stop:
			ctx, cancel := context.WithTimeout(ctx, a.timeout)
			defer cancel()
			d, err := call(ctx, a, api.RouteStopRebalance, api.None{})
			if err != nil {
				return err
			}
			return a.printDone(d, "the rebalance is stopped")
		}
		r, err := getInTime(ctx, a, api.RouteGetRebalance)
		switch {
		case err != nil:
			return err
		case show || dryRun && r.State == api.RelocationRunning:
			return a.printRelocation(r, "rebalance: "+string(r.State))
		case r.State == api.RelocationRunning:
			fmt.Fprintln(a.Err, "a rebalance is already running")
		default:
			if r, err = a.planRebalance(ctx, dryRun); err != nil || r.State == api.RelocationIdle {
				return err
			}
		}
		if noWait {
			return a.printOutcome(r, "the rebalance is running; to see its progress, run clusteradm cluster rebalance --status")
		}
		return a.followRelocation(ctx, r, api.RouteGetRebalance.With(api.None{}), "the rebalance",
			"clusteradm cluster rebalance --status")
	}
	c.Long = `Show a plan that moves replicas to separate failure domains and evens out the
replicas and primaries of the nodes, ask for confirmation, and carry it out. A
replica is removed only when its replacement is in sync.

The cluster carries out the plan, so the rebalance continues if this command is
interrupted or the leader changes. Run the command again to keep watching.`
	c.Example = "  clusteradm cluster rebalance --dry-run\n  clusteradm cluster rebalance\n  clusteradm cluster rebalance --stop"
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show the plan and change nothing")
	c.Flags().BoolVar(&show, "status", false, "show the progress of the running rebalance")
	c.Flags().BoolVar(&stop, "stop", false, "start no further moves")
	c.Flags().BoolVar(&noWait, "no-wait", false, "return as soon as the rebalance has started")
	return c
}

// planRebalance shows the plan and starts it after a confirmation. The result is idle if nothing
// was started.
func (a *app) planRebalance(ctx context.Context, dryRun bool) (api.Relocation, error) {
	plan, err := getInTime(ctx, a, api.RoutePlanRebalance)
	if err != nil {
		return plan, err
	}
	summary := fmt.Sprintf("moves: %d, with up to %s to copy", len(plan.Moves), size.Format(plan.Size))
	if len(plan.Moves) == 0 {
		summary = "no move would improve the balance"
	}
	if plan.Partial {
		summary += "\nthe plan has reached its size limit; run the command again when this rebalance has finished"
	}
	if plan.Excluded > 0 {
		summary += fmt.Sprintf("\nvolumes left alone because they are degraded, moving, on a drained node "+
			"or on their own backing store: %d", plan.Excluded)
	}
	summary += waitingMovesWarning(plan.Moves)
	if dryRun || len(plan.Moves) == 0 {
		return plan, a.printRelocation(plan, summary)
	}
	if a.format != "json" && a.format != "yaml" { // a program gets one document, at the end
		if err := a.printRelocation(plan, summary); err != nil {
			return plan, err
		}
	}
	if err := a.confirm(ctx, "start the rebalance"); err != nil {
		return plan, err
	}
	return callInTime(ctx, a, api.RouteStartRebalance, api.RebalanceStart{Plan: plan.Plan})
}

// waitingMovesWarning returns the lines that warn about the moves of a plan that cannot start yet,
// or "" if there are none.
func waitingMovesWarning(moves []api.Move) string {
	waiting := 0
	for i := range moves {
		if moves[i].Reason != "" {
			waiting++
		}
	}
	if waiting == 0 {
		return ""
	}
	return fmt.Sprintf("\nwarning: %d of %d moves cannot start until an initiator logs in (see NOTE)\n"+
		"the other moves do not wait, so until then the nodes can be less balanced than they are now", waiting, len(moves))
}
