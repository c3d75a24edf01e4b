package verbs

import (
	"context"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("node", (*app).nodeLabelCmd) }

func (a *app) nodeLabelCmd() *cobra.Command {
	var (
		req api.NodeLabels
		c   *cobra.Command
	)
	c = a.verb("label NAME [KEY=VALUE...]", "Set or remove labels of a node, such as its zone and rack",
		func(ctx context.Context, args []string) (err error) {
			if req.Set, err = parseLabels(c, args[1:]); err != nil {
				return err
			}
			if len(req.Set)+len(req.Remove) == 0 {
				return usagef("clusteradm node label --help", "node label: specify KEY=VALUE or --remove KEY")
			}
			n, err := post[api.Node](ctx, a, api.PathNodes+"/"+url.PathEscape(args[0])+"/labels", req)
			if err != nil {
				return err
			}
			if len(req.Set) > 0 && n.Labels[api.LabelZone] == "" && n.Labels[api.LabelRack] == "" {
				a.warn("only the labels zone and rack affect the placement of replicas")
			}
			return printOne(a, n, a.nodeView())
		})
	c.Args = func(c *cobra.Command, args []string) error { return argsOf("label NAME")(c, args[:min(len(args), 1)]) }
	c.Long = `Set or remove labels of a node, and keep its other labels. The labels zone and
rack define the node's failure domain. The cluster places the replicas of a
volume in different zones if it can, and otherwise in different racks. Other
labels have no effect.

Existing replicas stay where they are until you run "clusteradm cluster
rebalance".`
	c.Example = "  clusteradm node label n1 zone=a rack=r1\n  clusteradm node label n1 --remove rack"
	c.Flags().StringArrayVar(&req.Remove, "remove", nil, "remove the label `KEY`; may be repeated")
	c.ValidArgsFunction = complete(a, api.PathNodes, func(n api.Node) string { return n.Name })
	return c
}
