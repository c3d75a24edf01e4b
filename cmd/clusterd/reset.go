package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/node/reset"
)

// resetCommand returns "clusterd reset". file is the value of --config.
func resetCommand(file *string) *cobra.Command {
	var q reset.Request
	cmd := &cobra.Command{
		Use: "reset [CLUSTER]", Short: "Remove the cluster from this machine, so that you can start over",
		Long: `Stop clusterd, and remove the node's cluster state, keys, host token and records
of disks. The command works without quorum and does not contact the other nodes.
A member requires the name of its cluster. The command refuses while the machine
has mounts, iSCSI sessions or services.

Replicas are kept unless you name them with --erase. While any replica is kept,
the cluster state and the keys are moved to a subdirectory of data_dir instead of
being deleted. The package and clusterd.toml always stay.

To remove a node from a cluster that continues, use "clusteradm leave" first.`,
		Example: "  clusterd reset mycluster\n  clusterd reset mycluster --erase vm1,shared,db",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usageError{fmt.Errorf("reset: too many arguments: %q; separate the names after --erase with commas", args[1])}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("erase") && len(q.Erase) == 0 {
				return usageError{errors.New("reset: --erase is empty: name the volumes, or omit the flag to keep all replicas")}
			}
			cfg, _, err := load(*file, false)
			if err != nil {
				return err
			}
			if len(args) > 0 {
				q.Cluster = args[0]
			}
			q.Config, q.ConfigFile = cfg, *file
			q.OwnsHost = *file == defaultConfig || cfg.RunDir == config.Default().RunDir
			ctx, stop := untilSignal()
			defer stop()
			err = reset.Run(ctx, q, cmd.OutOrStdout())
			if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
				return fmt.Errorf("%w\nnext: run the command as root", err)
			}
			return err
		},
	}
	cmd.Flags().StringSliceVar(&q.Erase, "erase", nil, "erase this machine's replicas of these `VOLUMES` (names or UUIDs, comma-separated)")
	cmd.Flags().BoolVarP(&q.Yes, "yes", "y", false, "confirm the reset of a machine that is not a member")
	return cmd
}
