package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) initCmd() *cobra.Command {
	var r restoring
	c := a.verb("init NAME", "create a cluster on this host", func(ctx context.Context, args []string) error {
		d, err := post[api.Done](ctx, a, api.PathInit, api.Init{Cluster: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "cluster "+args[0]+" is created; add nodes with the command that \"clusteradm token create\" prints")
	})
	c.Long = `Create a cluster on this host, which becomes its first voter.

NAME is 1 to 32 of A-Z a-z 0-9 _ - and becomes the cluster part of every lock
table (mkfs-gfs -t NAME:FS). It cannot be changed later.

With --restore FILE the cluster that clusteradm cluster save wrote begins anew, because
every node has lost its log. Nodes that do not answer count as lost, on your word: they
must be off, and stay off until they reach this node. If the cluster lives, nothing is
restored, and this node comes back to it.

A node that has lost all of data_dir cannot tell which nodes joined after the save, so it
always asks for the confirmation. If no other node is lost, name this node itself.`
	c.Example = "  clusteradm init demo\n  clusteradm init --restore /backup/cluster.bh"

	found, need := c.RunE, c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if r.file == "" && r.options != (api.RollbackOptions{}) {
			return usagef(c.CommandPath()+" --help", "init: --reservations and --detach-disks need --restore FILE")
		}
		if r.file == "" {
			return need(c, args)
		}
		if len(args) > 0 {
			return usagef(c.CommandPath()+" --help", "init: a restored cluster has its name: --restore FILE alone")
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if r.file != "" {
			return a.restore(c.Context(), r) // the prompt has no deadline
		}
		return found(c, args)
	}
	c.Flags().StringVar(&r.file, "restore", "", "restore the cluster that was saved in `FILE`")
	c.Flags().StringVar(&r.passphrase, "passphrase-file", "", passphraseUsage)
	c.Flags().StringVar(&r.reset, "yes-i-reset-them", "",
		"the lost nodes, with commas: they are off, and stay off until they reach this node; confirms without a terminal")
	addRollbackFlags(c, &r.options, api.ReservationsRevoke)
	return c
}
