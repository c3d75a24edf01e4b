package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { subcommand("node", (*app).nodeLabelCmd) }

func (a *app) nodeLabelCmd() *cobra.Command {
	c := a.labelVerb("Set or remove labels of a node, such as its zone and rack",
		func(ctx context.Context, name string, set api.Labels, remove []string) error {
			n, err := call(ctx, a, api.RouteLabelNode,
				withName(name, api.NodeLabels{Set: set, Remove: remove}))
			if err != nil {
				return err
			}
			if len(set) > 0 && n.Labels[api.LabelZone] == "" && n.Labels[api.LabelRack] == "" {
				a.warn("only the labels zone and rack affect the placement of replicas")
			}
			return printOne(a, n, a.nodeView())
		})
	c.Long = `Set or remove labels of a node, and keep its other labels. The labels zone and
rack define the node's failure domain. The cluster places the replicas of a
volume in different zones if it can, and otherwise in different racks. Other
labels have no effect.

Existing replicas stay where they are until you run "clusteradm cluster
rebalance".`
	c.Example = "  clusteradm node label n1 zone=a rack=r1\n  clusteradm node label n1 --remove rack"
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}
