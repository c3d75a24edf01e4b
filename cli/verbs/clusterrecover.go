package verbs

import (
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func init() { subcommand("cluster", (*app).clusterRecoverCmd) }

// clusterRecoverCmd selects one of the three recoveries of a cluster by its source.
func (a *app) clusterRecoverCmd() *cobra.Command {
	var r restoreArgs
	c := a.siteRecoverCmd()
	fromRepository := c.RunE
	c.Use, c.Short = "recover [SOURCE]", "Recover the cluster from a surviving node, a saved file or a backup repository"
	c.Args = argsOf(c.Use)
	c.Long = `Recover a cluster that cannot continue. The command shows its plan, and asks for
one confirmation. Use the first of these sources that you have:

Without SOURCE, the state of this node becomes the state of the cluster. Use this
if a majority of the voters is permanently lost. If another surviving node has a
newer state, the command names that node.

If SOURCE is a file from "cluster save", the command restores the state on this
node. Use this if every node has lost the state, but the data disks still exist.

In both cases, every node that does not respond must be powered off, and must stay
off until it can reach this node. The other nodes rejoin automatically.

If SOURCE is the directory, the S3 URL or the name of an encrypted repository, the
command recreates the lost cluster's volumes and objects in a new cluster, which
you create first with "init" and "join". It prefers a newer replica on this
cluster's disks to a backup. Hosts and services stay off until you confirm with
"clusteradm site confirm" that the original site is gone.`
	c.Example = `  clusteradm cluster recover
  clusteradm cluster recover /backup/cluster.bh --passphrase-file /root/passphrase
  clusteradm cluster recover /mnt/backup --passphrase-file /root/passphrase --at 2026-01-31T12:00:00Z`
	var repositoryFlags []string
	c.Flags().VisitAll(func(f *pflag.Flag) { repositoryFlags = append(repositoryFlags, f.Name) })
	c.Flags().StringVar(&r.reset, "yes-i-reset-them", "", resetUsage)
	c.Flags().StringVar(&r.reason, "reason", "", "record this reason in the fence history")
	addRollbackFlags(c, &r.options, "keep for a surviving node, and revoke for a file")
	stateFlags := []string{"yes-i-reset-them", "reason", "reservations", "detach-disks"}

	c.RunE = func(c *cobra.Command, args []string) (err error) {
		allowed, source, run := stateFlags, "a surviving node", func() error { return a.forceQuorum(c.Context(), "cluster recover", r) }
		if len(args) > 0 {
			allowed, source, run = repositoryFlags, "a repository", func() error { return fromRepository(c, args) }
			if st, err := os.Stat(args[0]); err == nil && !st.IsDir() {
				r.file, r.passphrase = args[0], c.Flag("passphrase-file").Value.String()
				allowed, source = append(stateFlags, "passphrase-file"), "a saved file"
				run = func() error { return a.restore(c.Context(), "cluster recover", r) }
			}
		}
		for _, flag := range slices.Concat(repositoryFlags, stateFlags) {
			if c.Flags().Changed(flag) && !slices.Contains(allowed, flag) {
				return flagUsage(c, "--"+flag+" does not apply to a recovery from "+source)
			}
		}
		return run()
	}
	return c
}
