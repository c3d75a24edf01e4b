package verbs

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("cluster", (*app).selfHealCmd) }

func (a *app) selfHealCmd() *cobra.Command {
	var (
		delay    periodFlag
		parallel int
		c        *cobra.Command
	)
	c = a.verb("self-heal [on|off]", "Show or configure the automatic rebuilding of lost replicas",
		func(ctx context.Context, args []string) (err error) {
			if a.format == "name" {
				return usagef("", "cluster self-heal: -o name is not supported by this command")
			}
			var req api.SelfHealingSet
			if len(args) > 0 {
				if args[0] != "on" && args[0] != "off" {
					return usagef("clusteradm cluster self-heal --help",
						"cluster self-heal: invalid argument %q: must be on or off", args[0])
				}
				req.Enabled = new(args[0] == "on")
			}
			if c.Flags().Changed("delay") {
				req.Delay = (*time.Duration)(&delay)
			}
			if c.Flags().Changed("parallel") {
				req.Parallel = &parallel
			}
			var s api.SelfHealing
			if req == (api.SelfHealingSet{}) {
				s, err = get(ctx, a, api.RouteGetSelfHealing)
			} else {
				s, err = call(ctx, a, api.RouteSetSelfHealing, req)
			}
			if err != nil {
				return err
			}
			return a.printSelfHealing(s)
		})
	c.Long = `Show or configure self-healing. When a replica has been lost for the delay,
because its node is down or its disk has failed, the cluster rebuilds it on
another node that has room. The lost replica is removed only when the new one is
in sync. Replicas on drained nodes are not rebuilt.

Without arguments, the command shows the configuration and each lost replica.`
	c.Example = "  clusteradm cluster self-heal\n  clusteradm cluster self-heal on --delay 30m"
	c.Flags().Var(&delay, "delay", "rebuild a replica after it has been lost for this long (initially 15m)")
	c.Flags().IntVar(&parallel, "parallel", 0,
		"copy at most `N` replicas at a time, also in a rebalance or an evacuation (initially 2)")
	c.ValidArgsFunction = cobra.FixedCompletions([]string{"on", "off"}, cobra.ShellCompDirectiveNoFileComp)
	return c
}

func (a *app) printSelfHealing(s api.SelfHealing) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, s)
	}
	f := fields{colors: a.colors(a.Out)}
	f.add("enabled", yesNo(s.Enabled), false)
	f.add("delay", s.Delay.String(), false)
	f.add("parallel", strconv.Itoa(s.Parallel), false)
	f.write(a.Out)
	if len(s.Rebuilds) > 0 {
		fmt.Fprintln(a.Out)
		a.printMoves(s.Rebuilds)
	}
	return nil
}
