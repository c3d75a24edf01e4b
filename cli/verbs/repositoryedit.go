package verbs

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func (a *app) repositoryEditCmd() *cobra.Command {
	var v api.RepositoryAdd
	c := a.verb("edit NAME", "Change how the cluster reaches a repository", nil)
	c.Long = `Change the given settings of a repository, and keep its other settings and its keys.
The change is stored only if every online node then finds the same repository, so
move or copy the backups before you pass a new --location.

The stored keys for S3 are never used for another server or proxy, so such a change
needs --access-key and --secret-key-file. The passphrase cannot change.`
	c.Example = `  clusteradm backup repository edit offsite --access-key KEY --secret-key-file /root/s3-secret
  clusteradm backup repository edit nas --location /mnt/new-backup --node n1`
	c.Flags().StringVar(&v.Location, "location", "", "directory or S3 URL at which the repository is now")
	onlyOnce(c, "location")
	a.repositoryAccessFlags(c, &v)
	unsetNames := unsetFlag(c, map[string]string{"node": "node", "region": "region", "ca": "ca-file", "proxy": "proxy",
		"session-token": "session-token-file"})

	c.RunE = func(c *cobra.Command, args []string) error {
		unset, err := unsetNames()
		if err != nil {
			return err
		}
		if err := refuseEmptyFlags(c, "location", "access-key", "region", "proxy"); err != nil {
			return err
		}
		if emptyName(c, "node", v.Nodes) {
			return flagUsage(c, "--node must not be empty")
		}
		if err := a.readRepositoryFiles(c, &v); err != nil {
			return err
		}
		q := api.RepositoryEdit{Location: ifGiven(c, "location", &v.Location),
			Nodes:     orEmptyList(ifGiven(c, "node", &v.Nodes), unset["node"]),
			AccessKey: ifGiven(c, "access-key", &v.AccessKey), SecretKey: ifGiven(c, "secret-key-file", &v.SecretKey),
			SessionToken:  orEmpty(ifGiven(c, "session-token-file", &v.SessionToken), unset["session-token"]),
			Region:        orEmpty(ifGiven(c, "region", &v.Region), unset["region"]),
			CA:            orEmpty(ifGiven(c, "ca-file", &v.CA), unset["ca"]),
			Proxy:         orEmpty(ifGiven(c, "proxy", &v.Proxy), unset["proxy"]),
			VirtualHosted: ifGiven(c, "virtual-hosted", &v.VirtualHosted)}
		if q == (api.RepositoryEdit{}) {
			return nothingToEdit(c)
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		r, err := call(ctx, a, api.RouteEditRepository, withName(args[0], q))
		if err != nil {
			return err
		}
		return printEdited(a, r, repositoryView(), r.Changed)
	}
	return c
}
