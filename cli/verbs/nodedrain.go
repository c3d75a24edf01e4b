package verbs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() {
	subcommand("node", (*app).nodeDrainCmd)
	subcommand("node", (*app).nodeUndrainCmd)
}

const (
	// exitUnsafeToStop is the exit status of "node drain" if the node must keep running.
	exitUnsafeToStop = 10
	// obstacleGrace is how long the obstacles must have needed an operator before a command gives
	// up. Sessions, mounts and locks are reported with a short delay.
	obstacleGrace = 2 * time.Second
)

// nodeState returns the state of a node for tables, followed by its maintenance modes. A node that
// is down on purpose is not called fenced.
func nodeState(n api.Node) string {
	words := []string{string(n.State)}
	switch {
	case n.Stopped:
		words[0] = "stopped"
	case n.Drained && n.State == api.NodeFenced:
		words[0] = "down"
	}
	if n.Drained {
		words = append(words, "drained")
	}
	if n.Standby {
		words = append(words, "standby")
	}
	if len(words) == 1 {
		return words[0]
	}
	// The state stays a word of its own, because scripts search the table for it.
	return words[0] + " (" + strings.Join(words[1:], ", ") + ")"
}

func (a *app) nodeDrainCmd() *cobra.Command {
	var check bool
	var wait time.Duration
	c := a.verb("drain NAME", "Prepare a node for maintenance, and report whether it can be stopped", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, node := c.Context(), args[0]
		switch {
		case a.format == "name":
			return usagef("", "node drain: -o name is not supported by this command")
		case wait < 0:
			return usagef("", "node drain: invalid --wait %s: must not be negative", wait)
		case check && c.Flags().Changed("wait"):
			return usagef("", "node drain: --check does not wait, so it cannot be used with --wait")
		case check:
			wait = 0
		default:
			rctx, cancel := context.WithTimeout(ctx, a.timeout)
			defer cancel()
			done, err := call(rctx, a, api.RouteSetDrain, withName(node, api.NodeDrainSet{On: true}))
			if err != nil {
				return err
			}
			a.progressNote(done.Message)
		}
		d, err := awaitObstacles(ctx, a, api.RouteGetDrain, api.ByName{Name: node}, wait,
			func(d api.NodeDrain) []api.Obstacle { return d.Obstacles })
		if err != nil {
			return err
		}
		return a.printDrain(d)
	}
	c.Long = `Move the primaries, the services and the Raft leadership away from a node, and
keep them away until "clusteradm node undrain", even if the node restarts. The
node keeps its replicas and its vote, and gets no new replicas. It still takes
over a volume that would otherwise be down.

The command waits for the moves. The exit status is 0 if the node can be stopped
safely, and 10 if it cannot. In that case the command lists the reasons, and the
node remains drained. You can repeat the command at any time.`
	c.Example = "  clusteradm node drain n2\n  clusteradm node drain --check n2"
	c.Flags().BoolVar(&check, "check", false, "only report whether the node can be stopped now, and change nothing")
	c.Flags().DurationVar(&wait, "wait", 10*time.Minute, "maximum time to wait for the moves")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

func (a *app) printDrain(d api.NodeDrain) error {
	switch {
	case a.format == "json" || a.format == "yaml":
		if err := a.writeDoc(a.Out, d); err != nil {
			return err
		}
	case d.Safe:
		fmt.Fprintf(a.Out, "node %s can be stopped safely\n", clean(d.Node))
		for _, note := range d.Notes {
			fmt.Fprintf(a.Out, "note: %s\n", clean(note))
		}
	default:
		fmt.Fprintf(a.Out, "node %s cannot be stopped safely:\n", clean(d.Node))
		for _, b := range d.Obstacles {
			fmt.Fprintf(a.Out, "  - %s\n", clean(b.Why))
			if b.Next != "" && !b.Temporary {
				fmt.Fprintf(a.Out, "    next: %s\n", clean(b.Next))
			}
		}
		if slices.ContainsFunc(d.Obstacles, isTemporary) {
			fmt.Fprintf(a.Out, "next: %s\n", advice.Run("node drain %s", d.Node))
		}
	}
	if !d.Safe {
		return exitStatus(exitUnsafeToStop)
	}
	return nil
}

func (a *app) nodeUndrainCmd() *cobra.Command {
	c := a.verb("undrain NAME", "Return a drained node to normal operation", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteSetDrain, withName(args[0], api.NodeDrainSet{}))
		if err != nil {
			return err
		}
		return a.printDone(d, "node "+args[0]+" is no longer drained")
	})
	c.Long = `Allow a drained node to get primaries, services and new replicas again. The
cluster rebalances the primaries after a few minutes. Services move back only if
they have --failback. A node in standby remains in standby.`
	c.Example = "  clusteradm node undrain n2"
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

func isTemporary(b api.Obstacle) bool { return b.Temporary }

// progressNote prints a line about a command's progress, unless the output is meant for programs.
func (a *app) progressNote(text string) {
	if a.format != "json" && a.format != "yaml" {
		fmt.Fprintln(a.Err, clean(text))
	}
}

// awaitObstacles polls a document until it has no obstacles, until all of them need an operator, or
// until limit has passed, and returns the last document. It outlasts a change of the leader.
func awaitObstacles[Q, T any](ctx context.Context, a *app, route api.Endpoint[Q, T], q Q, limit time.Duration,
	obstacles func(T) []api.Obstacle) (T, error) {
	start := time.Now()
	lastProgress, lastNote, noted := start, start, ""
	// The limit ends the loop, but does not interrupt a request, whose response names the obstacles.
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	loop := a.longWait()
	loop.Tolerated = func(error) { lastProgress = time.Now() }
	var failure error
	doc, err := poll.Until(limited, loop, func(context.Context) (doc T, _ error) {
		doc, failure = callInTime(ctx, a, route, q)
		if failure != nil && api.AsError(failure).Code == api.CodeUnreachable && !a.answered.Load() {
			cancel() // the address may be wrong
		}
		return doc, failure
	}, func(doc T) (bool, error) {
		now, found := time.Now(), obstacles(doc)
		if i := slices.IndexFunc(found, isTemporary); i >= 0 {
			lastProgress = now
			if found[i].Why != noted && now.Sub(lastNote) >= 3*time.Second {
				lastNote, noted = now, found[i].Why
				a.progressNote("waiting: " + noted)
			}
		}
		return len(found) == 0 || now.Sub(lastProgress) >= obstacleGrace, nil
	})
	if poll.AsExpired(err) != nil {
		err = cmp.Or(ctx.Err(), failure)
	}
	return doc, err
}
