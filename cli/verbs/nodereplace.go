package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("node", (*app).nodeReplaceCmd) }

func (a *app) nodeReplaceCmd() *cobra.Command {
	var giveUp []string
	c := a.verb("replace NAME", "Replace a dead or reinstalled node", func(ctx context.Context, args []string) error {
		if a.format == "name" {
			return usagef("", "node replace: -o name is not supported by this command")
		}
		question := "remove node " + args[0] + " and its replicas from the cluster"
		if len(giveUp) > 0 {
			question += ", and permanently lose " + join(giveUp)
		}
		if err := a.confirm(ctx, question); err != nil {
			return err
		}
		r, err := call(ctx, a, api.RouteReplaceNode, withName(args[0], api.NodeReplace{GiveUp: giveUp}))
		if err != nil {
			return err
		}
		if a.format == "json" || a.format == "yaml" {
			return a.writeDoc(a.Out, r)
		}
		fmt.Fprintln(a.Err, clean(r.Message))
		for _, note := range r.Notes {
			fmt.Fprintln(a.Err, "note:", clean(note))
		}
		if r.Token != nil {
			a.tokenView().more(a.Out, a, *r.Token)
		}
		return nil
	})
	c.Long = `Remove a node that is dead or was reinstalled, together with all its replicas,
and print the command with which the new machine joins. The node must be fenced.
The join token allows only the roles that the node had.

The volumes keep their number of replicas. The cluster rebuilds them as soon as a
node can take them, even if self-healing is off. A machine that joins under the
same name gets the old node's labels, but not its fence methods.

A volume that no other node can serve stays down, and returns if a machine joins
with the node's data disk. To delete it instead, name it with --give-up. If a
snapshot or other data of a running volume would be lost, the command changes
nothing and prints the --give-up list that confirms the loss.

You can repeat the command, for example to get a new token. If no machine will
take the node's place, run "clusteradm node remove NAME" afterward.`
	c.Example = "  clusteradm node replace n3\n  clusteradm node replace n3 --give-up scratch,db@monday"
	c.Flags().StringSliceVar(&giveUp, "give-up", nil, "accept the loss of these volumes, snapshots or replicas")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}
