package verbs

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// minInSyncHelp is the help of --min-in-sync.
const minInSyncHelp = "make writes wait while fewer than this many replicas are in sync (default 1)"

func (a *app) volumeMinInSyncCmd() *cobra.Command {
	var q api.VolumeMinInSync
	c := a.verb("min-in-sync NAME", "Set how many replicas every write must reach", func(ctx context.Context, args []string) error {
		if q.Replicas == 0 {
			return usagef("clusteradm volume min-in-sync --help", "volume min-in-sync: --replicas must be 1, 2 or 3")
		}
		v, err := call(ctx, a, api.RouteSetMinInSync, withName(args[0], q))
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	c.Long = `Set the minimum number of in-sync replicas of a volume. While fewer replicas are
in sync, reads continue, but writes and flushes wait. With the default of 1, the
last replica keeps accepting writes, and the loss of its disk loses them.

You can always lower the minimum. You can raise it only to the number of
replicas that are in sync.`
	c.Example = "  clusteradm volume min-in-sync v1 --replicas 2"
	c.Flags().IntVar(&q.Replicas, "replicas", 0, "number of replicas that must be in sync: 1 to 3 (required)")
	return c
}

// minInSyncCell formats a volume's minimum number of in-sync replicas for a table cell.
func minInSyncCell(v api.Volume) string { return strconv.Itoa(max(v.MinInSync, 1)) }
