package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) fenceUnfenceCmd() *cobra.Command {
	c := a.verb("unfence [NODE]", "Restore a fenced node's access to the storage",
		func(ctx context.Context, args []string) error {
			q := api.Unfence{Operator: operator(a.Env)}
			if len(args) == 1 {
				q.Node = args[0]
			}
			t, err := call(ctx, a, api.RouteUnfence, q)
			if err != nil {
				return err
			}
			if len(t.Results) == 0 && t.OK && (a.format == "table" || a.format == "wide") {
				return a.printDone(api.Done{},
					clean(t.Node)+" may use the storage; none of its fence devices requires unfencing")
			}
			l := api.List[api.FenceTestResult]{APIVersion: t.APIVersion, Kind: "FenceTestResultList", Items: t.Results}
			if err := printList(a, l, fenceTestView(t)); err != nil {
				return err
			}
			if !t.OK {
				return api.Errorf(api.CodeInternal, "clusteradm fence device list",
					"unfencing %s failed on at least one device", t.Node)
			}
			return nil
		})
	c.Long = `Restore a node's access to the storage. Without NODE, the command applies to the
node that receives the request.

A node that was kept out by "fence run --keep-out" or fence_clusterd is allowed
to rejoin. A node that is a member runs the "on" action of each of its fence
devices that requires unfencing, such as devices that use persistent
reservations.

Nodes unfence themselves when they start. After you add or change such a device,
run this command on every node before any node uses the disks. The first node
that is unfenced locks the other nodes out until they are unfenced too.`
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}
