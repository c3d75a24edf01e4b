package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
)

func (a *app) volumeKeyCmd() *cobra.Command {
	const name = "volume key import"
	var passphraseFile string
	c := a.verb("import FILE", "Import the master keys of encrypted volumes from a saved cluster", nil)
	c.Long = `Import the master keys of encrypted volumes from FILE, which "clusteradm cluster
save" wrote. This cluster can then open the encrypted volumes that it takes from
the saved cluster with "clusteradm volume recover". The command takes nothing
else from the file, and removes no key. Run it as root on a node.

FILE may also be the node.json from the data_dir of a former cluster that never
ran "cluster rotate-keys". That file needs no passphrase.`
	c.Example = "  clusteradm volume key import /backup/cluster.bh --passphrase-file /root/passphrase"
	c.RunE = func(c *cobra.Command, args []string) error {
		if a.addr != "" {
			return usagef("", "%s: --addr is not supported; run the command on a node", name)
		}
		file, err := textfile.ReadFile(args[0], api.MaxSaved)
		if err != nil {
			return fileError(name, err)
		}
		q := api.VolumeKeyImport{File: file}
		if volumekey.ClusterKeyIn(file) == nil {
			if q.Passphrase, err = a.passphrase(c.Context(), name, passphraseFile); err != nil { // the prompt has no deadline
				return err
			}
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		d, err := call(ctx, a, api.RouteImportVolumeKeys, q)
		if err != nil {
			return err
		}
		return a.printDone(d, d.Message)
	}
	c.ValidArgsFunction = nil // complete file names
	c.Flags().StringVar(&passphraseFile, "passphrase-file", "", passphraseUsage)
	return a.group(&cobra.Command{Use: "key", Short: "Manage the keys of encrypted volumes"}, c)
}
