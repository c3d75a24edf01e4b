package verbs

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

func repositoryView() view[api.Repository] {
	return view[api.Repository]{
		kind: "Repository",
		name: func(r api.Repository) string { return r.Name },
		cols: []col[api.Repository]{
			{head: "NAME", cell: func(r api.Repository) string { return r.Name }},
			{head: "LOCATION", cell: func(r api.Repository) string { return r.Location }},
			{head: "ENCRYPTED", cell: func(r api.Repository) string { return yesNo(r.Encrypted) }},
			{head: "NODES", cell: func(r api.Repository) string { return cmp.Or(strings.Join(r.Nodes, ","), "all") }},
			{head: "REGION", wide: true, cell: func(r api.Repository) string { return dash(r.Region) }},
			{head: "UUID", wide: true, cell: func(r api.Repository) string { return r.UUID }},
			{head: "PROXY", wide: true, cell: func(r api.Repository) string { return dash(r.Proxy) }},
		},
	}
}

func (a *app) completeRepositories(commands ...*cobra.Command) {
	for _, c := range commands {
		c.ValidArgsFunction = complete(a, api.RouteListRepositories, func(r api.Repository) string { return r.Name })
	}
}

func (a *app) repositoryCmd() *cobra.Command {
	list := a.listVerb("list", "List the repositories", listPrinter(a, api.RouteListRepositories, repositoryView()))
	show := a.verb("show NAME", "Show a repository", objectPrinter(a, byName(api.RouteGetRepository), repositoryView()))
	remove := a.deleteVerb("remove NAME", "Remove a repository and its key from the cluster; its backups are kept",
		byName(api.RouteRemoveRepository))
	edit := a.repositoryEditCmd()
	a.completeRepositories(show, edit, remove)
	return alias(a.group(&cobra.Command{Use: "repository", Short: "Manage the places where backups are stored"},
		a.repositoryAddCmd(), list, show, edit, remove), "repo")
}

func (a *app) repositoryAddCmd() *cobra.Command {
	var q api.RepositoryAdd
	c := a.verb("add NAME LOCATION", "Add a directory or an S3 bucket as a repository", nil)
	c.Long = `Add a repository. LOCATION is the absolute path of a directory on the nodes, or
https://HOST[:PORT]/BUCKET[/PREFIX] for S3. The directory or bucket must exist.
If it already holds a repository, even that of another cluster, its backups can
be listed and restored.

All storage nodes must see the same directory, unless you select some with --node.

With --passphrase-file, a new repository is encrypted. Encrypted volumes need such
a repository. Keep the passphrase outside the cluster, because the backups cannot
be restored on another cluster without it.`
	c.Example = `  clusteradm backup repository add nas /mnt/backup
  clusteradm backup repository add offsite https://s3.example.com/backups --access-key KEY --secret-key-file /root/s3-secret`
	c.RunE = func(c *cobra.Command, args []string) error {
		q.Name, q.Location = args[0], args[1]
		if emptyName(c, "node", q.Nodes) {
			return flagUsage(c, "--node must not be empty")
		}
		if err := a.readRepositoryFiles(c, &q); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		r, err := call(ctx, a, api.RouteAddRepository, q)
		if err != nil {
			return err
		}
		if r.Created && a.format == "table" {
			fmt.Fprintln(a.Out, "created a new, empty repository")
		}
		return printOne(a, r, repositoryView())
	}
	a.repositoryFlags(c, &q)
	c.Flags().BoolVar(&q.Replace, "replace", false, "replace the location, the nodes and the S3 settings of a known repository")
	return c
}

// repositoryFlags adds the flags that give access to a repository.
func (a *app) repositoryFlags(c *cobra.Command, q *api.RepositoryAdd) {
	a.repositoryAccessFlags(c, q)
	c.Flags().String("passphrase-file", "", passphraseUsage)
	onlyOnce(c, "passphrase-file")
}

// repositoryAccessFlags adds the flags of repositoryFlags whose values can be edited.
func (a *app) repositoryAccessFlags(c *cobra.Command, q *api.RepositoryAdd) {
	f := c.Flags()
	f.StringSliceVar(&q.Nodes, "node", nil, "access the repository from this node; can be repeated (default: all storage nodes)")
	f.StringVar(&q.AccessKey, "access-key", "", "access key ID for S3")
	f.String("secret-key-file", "", "read the secret key for S3 from this file (- is standard input)")
	f.StringVar(&q.Region, "region", "", "region of the bucket (default: as the server reports)")
	f.String("ca-file", "", "trust only the PEM certificates in this file for the S3 server")
	f.String("session-token-file", "", "read the session token of temporary keys for S3 from this file")
	f.StringVar(&q.Proxy, "proxy", "", "reach the S3 server through the HTTP proxy at this `URL`")
	f.BoolVar(&q.VirtualHosted, "virtual-hosted", false, "send the requests for S3 to BUCKET.HOST")
	onlyOnce(c, "session-token-file", "proxy", "access-key", "secret-key-file", "region", "ca-file")
	a.completeNodes(c, "node")
}

// readRepositoryFiles reads the files that the flags name. An empty name or file is an error, so that
// an unset shell variable cannot turn encryption off.
func (a *app) readRepositoryFiles(c *cobra.Command, q *api.RepositoryAdd) error {
	secret := func(file string) (string, error) { return a.readSecret(c.Context(), commandName(c), file) }
	certificates := func(file string) (string, error) {
		b, err := a.readInput(file, textfile.MaxConfig)
		if err != nil {
			return "", fileError(commandName(c), err)
		}
		return string(b), nil
	}
	for _, x := range []struct {
		flag string
		read func(string) (string, error)
		to   *string
	}{{"secret-key-file", secret, &q.SecretKey}, {"passphrase-file", secret, &q.Passphrase}, {"ca-file", certificates, &q.CA},
		{"session-token-file", secret, &q.SessionToken}} {
		if f := c.Flag(x.flag); f != nil && f.Value.String() != "" {
			var err error
			if *x.to, err = x.read(f.Value.String()); err != nil {
				return err
			}
		}
		if c.Flags().Changed(x.flag) && *x.to == "" {
			return flagUsage(c, "--"+x.flag+" must name a file that is not empty")
		}
	}
	return nil
}
