package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) initCmd() *cobra.Command {
	var r restoreArgs
	var q api.Init
	c := a.verb("init NAME", "Create a cluster on this host", func(ctx context.Context, args []string) error {
		q.Cluster = args[0]
		d, err := call(ctx, a, api.RouteInit, q)
		if err != nil {
			return err
		}
		if err := a.printDone(d, "cluster "+args[0]+" is created"); err != nil {
			return err
		}
		a.warn(d.Warning)
		if a.format != "json" && a.format != "yaml" {
			fmt.Fprintln(a.Err, "to add nodes, run: clusteradm token create")
			fmt.Fprintln(a.Err, "to manage the cluster in a browser, run: clusteradm web link")
		}
		return nil
	})
	c.Long = `Create a cluster on this host, which becomes its first voter.

NAME has 1 to 32 characters from A-Z, a-z, 0-9, _ and -. It is the cluster part
of every GFS2 lock table (mkfs-gfs -t NAME:FS), and cannot be changed later.

--address chooses the network for replication, for the other traffic between the
nodes, and for attached disks. Nodes that join use their address on the same
network. The default is listen.advertise, or else the host's first address.

If every node has lost the cluster state, use --restore to recreate the cluster
from a file that "clusteradm cluster save" wrote. You must confirm that the
nodes that do not respond are lost. They must be powered off, and must stay off
until they can reach this node. If the cluster is still running, nothing is
restored and this node rejoins it.

A node that has lost all of data_dir cannot know which nodes joined after the
save, so it always requires the confirmation. If no other node is lost, name
this node itself.`
	c.Example = "  clusteradm init demo --address 192.0.2.1 --replicas 3\n  clusteradm init --restore /backup/cluster.bh"

	found, need := c.RunE, c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		if r.file == "" && r.options != (api.RollbackOptions{}) {
			return usagef(c.CommandPath()+" --help", "init: --reservations and --detach-disks need --restore FILE")
		}
		if err := checkInitFlags(c, &q, r.file != ""); err != nil {
			return err
		}
		if r.file == "" {
			return need(c, args)
		}
		if len(args) > 0 {
			return usagef(c.CommandPath()+" --help",
				"init: NAME cannot be used with --restore, because a restored cluster keeps its name")
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if r.file != "" {
			return a.restore(c.Context(), restoreName, r) // the prompt has no deadline
		}
		return found(c, args)
	}
	c.Flags().Var((*nonEmptyFlag)(&q.Address), "address",
		"use this IP `ADDRESS` of the host for the cluster, or its address in a network such as 192.0.2.0/24")
	c.Flags().IntVar(&q.Replicas, "replicas", 0, "default number of replicas for new volumes: 1 to 3 (see cluster defaults)")
	c.Flags().StringVar(&r.file, "restore", "", "restore the cluster that was saved in `FILE`")
	c.Flags().StringVar(&r.passphrase, "passphrase-file", "", passphraseUsage)
	c.Flags().StringVar(&r.reset, "yes-i-reset-them", "", resetUsage)
	addRollbackFlags(c, &r.options, api.ReservationsRevoke)
	return c
}

// checkInitFlags returns an error for the values of --address and --replicas that the request cannot express.
func checkInitFlags(c *cobra.Command, q *api.Init, restore bool) error {
	address, replicas := c.Flags().Changed("address"), c.Flags().Changed("replicas")
	switch {
	case restore && (address || replicas):
		return usagef("omit the flag; to restore the cluster on another network, set listen.advertise in clusterd.toml first",
			"init: --address and --replicas cannot be used with --restore, because a restored cluster keeps its settings")
	case replicas && q.Replicas == 0:
		return usagef(c.CommandPath()+" --help", "init: invalid number of replicas 0: must be 1 to 3")
	}
	return nil
}
