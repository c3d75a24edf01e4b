package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) leaveCmd() *cobra.Command {
	var force bool
	c := a.verb("leave", "Remove this node from its cluster", func(ctx context.Context, _ []string) error {
		if err := a.confirm(ctx, "remove this node from its cluster"); err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteLeave, api.Leave{Force: force})
		if err != nil {
			return err
		}
		return a.printDone(d, "this host has left the cluster")
	})
	c.Long = `Remove this node from its cluster gracefully. The node hands over its work and
gives up its vote, and the cluster no longer waits for it. The command refuses
if volumes would lose redundancy, unless you use --force. It always refuses if
the remaining nodes would lose their quorum.

After the node has left, it erases its copy of the cluster's keys, and the keys
of any cluster that it left earlier. The replica files and the Raft log remain
in the data directory until you run "clusterd reset".`
	c.Flags().BoolVar(&force, "force", false, "leave even if volumes would lose redundancy")
	return c
}
