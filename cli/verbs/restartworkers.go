package verbs

import (
	"context"
	"slices"
	"strings"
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
keep running. The command also restarts the workers that have not applied a
change of [listen] in clusterd.toml.

Each worker restarts on its own. Cluster locks and GFS2 mounts keep only the
locks worker of a node. The storage worker is kept if it is an initiator's only
path to a replicated volume. The command continues with the other workers and
nodes, and finally lists the remaining old workers with their remedies. You can
repeat it at any time.`
	c.Example = "  clusteradm upgrade restart-workers\n  clusteradm upgrade restart-workers n2 --allow-pause"
	c.Flags().BoolVar(&q.AllowPause, "allow-pause", false, "accept a short pause in the I/O of volumes that have one replica")
	c.Flags().DurationVar(&wait, "wait", 30*time.Minute, "maximum time to wait for the replicas after each node")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

// restartWorkers restarts the old workers of the given nodes, or of all nodes if none is given. It
// continues after a node on which a worker must be kept, and stops if the cluster is not healthy.
func (a *app) restartWorkers(ctx context.Context, nodes []string, q api.WorkerRestart, wait time.Duration) error {
	all := len(nodes) == 0
	var tried, done []string
	var refusals []*api.Error
	for {
		st, err := a.awaitRestart(ctx, wait, done)
		if err != nil {
			return withRefusals(err, refusals)
		}
		if all {
			nodes = st.Nodes
		}
		i := slices.IndexFunc(nodes, func(n string) bool { return !slices.Contains(tried, n) })
		switch {
		case i >= 0:
		case len(refusals) > 0:
			return remainingWorkers(refusals)
		case len(st.Nodes) > 0:
			return a.printDone(api.Done{Message: clean("old workers remain on " + join(st.Nodes))}, "")
		default:
			return a.printDone(api.Done{Message: "no node runs old workers"}, "")
		}
		rctx, cancel := context.WithTimeout(ctx, max(a.timeout, workerRestartTime))
		d, err := call(rctx, a, api.RouteRestartWorkers, withName(nodes[i], q))
		cancel()
		tried = append(tried, nodes[i])
		switch {
		case err == nil:
			a.progressNote(d.Message)
			done = append(done, nodes[i])
		case api.AsError(err).Code == api.CodeRefused:
			a.progressNote("old workers remain on " + nodes[i])
			refusals = append(refusals, api.AsError(err))
		default:
			return withRefusals(err, refusals)
		}
	}
}

// awaitRestart waits until the workers of the next node may restart. It returns an error if one of the
// nodes in done still runs old workers.
func (a *app) awaitRestart(ctx context.Context, wait time.Duration, done []string) (api.OldWorkers, error) {
	st, err := awaitObstacles(ctx, a, api.RouteGetOldWorkers, api.None{}, wait, restartObstacles)
	if err != nil {
		return st, err
	}
	if found := restartObstacles(st); len(found) > 0 {
		code := api.CodeRefused
		if found[0].Temporary {
			code = api.CodeTimeout
		}
		return st, api.Errorf(code, found[0].Next, "the restart of the workers cannot continue: %s", found[0].Why)
	}
	if i := slices.IndexFunc(st.Nodes, func(n string) bool { return slices.Contains(done, n) }); i >= 0 {
		return st, api.Errorf(api.CodeConflict, "clusteradm upgrade status", "%s still runs old workers after their restart",
			st.Nodes[i])
	}
	return st, nil
}

// remainingWorkers returns the error of a run that has reached every node.
func remainingWorkers(refusals []*api.Error) error {
	if len(refusals) == 1 {
		return refusals[0]
	}
	return withRefusals(api.Errorf(api.CodeRefused, "clusteradm upgrade restart-workers, after you have removed the obstacles",
		"old workers remain on %d nodes", len(refusals)), refusals)
}

// withRefusals appends the refusals of nodes and their remedies to the message of err.
func withRefusals(err error, refusals []*api.Error) error {
	if len(refusals) == 0 {
		return err
	}
	e := *api.AsError(err)
	for _, r := range refusals {
		e.Message += "\n" + strings.TrimSuffix(r.Message+"\n  next: "+r.Next, "\n  next: ")
	}
	return &e
}

// restartObstacles returns the obstacles that need an operator if there are any, because waiting
// for the other obstacles would then be pointless.
func restartObstacles(st api.OldWorkers) []api.Obstacle {
	if lasting := slices.DeleteFunc(slices.Clone(st.Obstacles), isTemporary); len(lasting) > 0 {
		return lasting
	}
	return st.Obstacles
}
