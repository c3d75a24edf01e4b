package verbs

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("upgrade", (*app).restartWorkersCmd) }

// workerRestartTime is the longest time that the cluster takes to restart the workers of one node.
const workerRestartTime = 65 * time.Second

func (a *app) restartWorkersCmd() *cobra.Command {
	var q api.WorkerRestart
	var wait time.Duration
	c := a.verb("restart-workers [NODE]", "Restart the workers that still run the old version, one node at a time", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if wait <= 0 {
			return usagef("", "upgrade restart-workers: invalid --wait %s: must be greater than 0", wait)
		}
		return a.restartWorkers(c.Context(), args, q, wait)
	}
	c.Long = `Restart the workers that a package upgrade left running, on all nodes or only on
NODE. For each node, the command hands the node's volumes over to other nodes,
restarts the workers, and waits until every replica is in sync again. Services
keep running.

The command stops at the first problem, and you can repeat it. It does not
restart the workers of a node that holds cluster locks or has a GFS2 filesystem
mounted, or that is an initiator's only path to a replicated volume.`
	c.Example = "  clusteradm upgrade restart-workers\n  clusteradm upgrade restart-workers n2 --allow-pause"
	c.Flags().BoolVar(&q.AllowPause, "allow-pause", false, "accept a short pause in the I/O of volumes that have one replica")
	c.Flags().DurationVar(&wait, "wait", 30*time.Minute, "maximum time to wait for the replicas after each node")
	c.ValidArgsFunction = complete(a, api.PathNodes, func(n api.Node) string { return n.Name })
	return c
}

// restartWorkers restarts the old workers of the given nodes, or of all nodes if none is given.
func (a *app) restartWorkers(ctx context.Context, nodes []string, q api.WorkerRestart, wait time.Duration) error {
	nodes = slices.Clone(nodes)
	all, done := len(nodes) == 0, []string{}
	for {
		st, err := awaitObstacles(ctx, a, api.PathOldWorkers, wait, restartObstacles)
		if err != nil {
			return err
		}
		if found := restartObstacles(st); len(found) > 0 {
			code := api.CodeRefused
			if found[0].Temporary {
				code = api.CodeTimeout
			}
			return api.Errorf(code, found[0].Next, "the restart of the workers cannot continue: %s", found[0].Why)
		}
		if i := slices.IndexFunc(st.Nodes, func(n string) bool { return slices.Contains(done, n) }); i >= 0 {
			return api.Errorf(api.CodeConflict, "clusteradm upgrade status", "%s still runs old workers after their restart",
				st.Nodes[i])
		}
		if all {
			nodes = st.Nodes
		}
		if len(nodes) == 0 {
			text := "no node runs old workers"
			if len(st.Nodes) > 0 {
				text = fmt.Sprintf("old workers remain on %s", join(st.Nodes))
			}
			return a.printDone(api.Done{Message: clean(text)}, "")
		}
		rctx, cancel := context.WithTimeout(ctx, max(a.timeout, workerRestartTime))
		d, err := post[api.Done](rctx, a, api.PathOldWorkers+"/"+url.PathEscape(nodes[0]), q)
		cancel()
		if err != nil {
			return err
		}
		a.progressNote(d.Message)
		done, nodes = append(done, nodes[0]), nodes[1:]
	}
}

// restartObstacles returns the obstacles that need an operator if there are any, because waiting
// for the other obstacles would then be pointless.
func restartObstacles(st api.OldWorkers) []api.Obstacle {
	if lasting := slices.DeleteFunc(slices.Clone(st.Obstacles), isTemporary); len(lasting) > 0 {
		return lasting
	}
	return st.Obstacles
}
