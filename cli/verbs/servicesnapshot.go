package verbs

import (
	"context"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) serviceSnapshotCmd() (c *cobra.Command) {
	var req api.ServiceSnapshot
	var labels []string
	c = a.verb("snapshot SERVICE [NAME]", "Take a consistent snapshot of the volumes of a running service",
		func(ctx context.Context, args []string) (err error) {
			if req.MaxFreeze == 0 {
				return usagef("", "service snapshot: --max-freeze must be between %v and %v", api.ShortestFreeze, api.LongestFreeze)
			}
			req.RequestID = uuid.NewString()
			if len(args) > 1 {
				req.Name = args[1]
			}
			if req.Labels, err = parseLabels(c, labels); err != nil {
				return err
			}
			g, err := call(ctx, a, api.RouteSnapshotService, withName(args[0], req))
			if err != nil {
				return err
			}
			return a.printSnapshotGroup(g)
		})
	c.Long = `Block the commits of the service's MariaDB or MySQL server, freeze its
filesystems, and take one snapshot of all its volumes. Clients stay connected,
and their writes wait. NAME defaults to the name of the service and the time.

The service writes again after --max-freeze even if the cluster fails meanwhile.
If the freeze ends before the snapshot is complete, the command fails.`
	c.Example = "  clusteradm service snapshot db before-upgrade"
	c.Flags().DurationVar(&req.MaxFreeze, "max-freeze", api.DefaultFreeze, "longest time to hold the service's writes: 1s to 45s")
	c.Flags().StringArrayVar(&labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	c.ValidArgsFunction = complete(a, api.RouteListServices, func(s api.Service) string { return s.Name })
	return a.withLongTimeout(c)
}
