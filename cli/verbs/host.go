package verbs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { noun((*app).hostCmd) }

// hostTokenFile is where a host outside the cluster keeps its token.
const hostTokenFile = "/etc/blockhouse/host.json"

func hostView() view[api.Host] {
	return view[api.Host]{
		kind: "Host",
		name: func(h api.Host) string { return h.Name },
		cols: []col[api.Host]{
			{head: "NAME", cell: func(h api.Host) string { return h.Name }},
			{head: "VOLUMES", cell: allowedVolumes},
			{head: "TOKEN", cell: func(h api.Host) string { return dash(string(h.Credential.State)) }},
			{head: "EXPIRES", cell: func(h api.Host) string { return when(h.Credential.Expires) }},
			{head: "CREDENTIAL", wide: true, cell: func(h api.Host) string { return dash(h.Credential.ID) }},
		},
	}
}

func allowedVolumes(h api.Host) string {
	switch {
	case h.Tenant != "":
		return "(of tenant " + h.Tenant + ")"
	case !h.Restricted:
		return "(any)"
	case h.Volumes == "":
		return "(none)"
	}
	return join(h.Volumes.List())
}

// volumeWords validates the values of a flag that names volumes.
func volumeWords(c *cobra.Command, flag string, names []string) (api.Words, error) {
	invalid := func(name string) bool { return name == "" || strings.ContainsAny(name, " \t") }
	if c.Flags().Changed(flag) && (len(names) == 0 || slices.ContainsFunc(names, invalid)) {
		return "", usagef("clusteradm volume list", "%s: --%s needs the name of a volume", commandName(c), flag)
	}
	return api.WordsOf(names...), nil
}

func (a *app) hostCmd() *cobra.Command {
	list := a.listVerb("list", "List the hosts outside the cluster that may attach disks",
		func(ctx context.Context, _ []string) error {
			l, err := getList(ctx, a, api.RouteListHosts)
			if err != nil {
				return err
			}
			return printList(a, l, hostView())
		})
	remove := a.deleteVerb("remove NAME", "Remove a host that has no disks, and revoke its token", byName(api.RouteRemoveHost))
	set, revoke := a.hostSetCmd(), a.hostTokenRevokeCmd()
	for _, c := range []*cobra.Command{remove, set, revoke} {
		c.ValidArgsFunction = complete(a, api.RouteListHosts, func(h api.Host) string { return h.Name })
	}
	tokens := a.group(&cobra.Command{Use: "token", Short: "Manage the tokens of hosts"}, a.hostTokenCreateCmd(), revoke)
	return a.group(&cobra.Command{Use: "host", Short: "Manage the hosts outside the cluster that attach disks"},
		tokens, list, set, remove)
}

func (a *app) findHost(ctx context.Context, name string) (api.Host, error) {
	l, err := get(ctx, a, api.RouteListHosts)
	if err != nil {
		return api.Host{}, err
	}
	if i := slices.IndexFunc(l.Items, func(h api.Host) bool { return h.Name == name }); i >= 0 {
		return l.Items[i], nil
	}
	if l.Stale {
		return api.Host{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"there is no quorum, and this node does not know host %q", name)
	}
	return api.Host{}, api.Errorf(api.CodeNotFound, "clusteradm host list", "host %q not found", name)
}

func (a *app) hostTokenCreateCmd() *cobra.Command {
	var (
		c       *cobra.Command
		volumes []string
		valid   lifetimeFlag
		replace bool
	)
	c = a.verb("create NAME FILE", "Create a token that allows a host to attach disks",
		func(ctx context.Context, args []string) error {
			name, file := args[0], args[1]
			words, err := volumeWords(c, "volume", volumes)
			if err != nil {
				return err
			}
			warning, err := a.confirmReplacement(c.Context(), name, file, replace)
			if err != nil {
				return err
			}
			// The request invalidates the previous token, so an interrupt must not cause the
			// response to be lost.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.timeout)
			defer cancel()
			_, err = createToken(commandName(c), name, file, func(csr string) (api.HostToken, error) {
				q := api.HostCreate{Name: name, CSR: csr, ValidFor: valid.Duration}
				if words != "" {
					q.Volumes = &words
				}
				t, err := call(ctx, a, api.RouteCreateHost, q)
				if err != nil && api.AsError(err).Code == api.CodeTimeout {
					return t, api.Errorf(api.CodeTimeout, "repeat the command",
						"%v; the host's previous token may already be invalid", err)
				}
				return t, err
			})
			if err != nil {
				return err
			}
			allowed, first := "the volumes that clusteradm host list shows", "VOLUME"
			switch h, err := a.findHost(ctx, name); { // the host may have kept a restriction
			case err == nil && !h.Restricted:
				allowed = "disks"
				if warning != "" {
					warning += "; "
				}
				warning += "the token is not limited to volumes, so host " + name + " can attach any free volume; to limit it, run " +
					advice.Run("host set %s --volume VOLUME", name)
			case err == nil && h.Volumes != "":
				allowed, first = "only "+strings.Join(h.Volumes.List(), ", "), h.Volumes.List()[0]
			}
			text := fmt.Sprintf("%s allows %s to attach %s. Copy the file to that host, and run there: "+
				"%s",
				file, name, allowed, advice.Run("disk attach %s --token %s", first, filepath.Base(file)))
			a.warn(warning)
			return a.printDone(api.Done{Message: text + a.oldSecretsNote(ctx, name), Warning: warning}, "")
		})
	c.Long = `Create a token that allows a host outside the cluster to attach disks, and write
it to FILE. The token allows nothing else. Keep FILE secret. The host needs
clusteradm, open-iscsi and multipath-tools, and must be able to reach the nodes
on port 7420.

Use --volume to restrict the token to specific volumes. Without that flag, a new
host may attach any free volume, and the command warns of that. An existing host
keeps its restriction.

A host has one token, so a new token immediately invalidates the previous one.
Without --replace, the command asks first on a terminal, and warns in a script.
--if-not-exists keeps the previous token. The disks stay attached, and each disk
gets a new CHAP secret when the host attaches it with the new token.`
	c.Example = "  clusteradm host token create web1 web1.token --volume www"
	c.ValidArgsFunction = nil
	c.Flags().StringSliceVar(&volumes, "volume", nil, "allow only this volume; repeat the flag for several")
	c.Flags().BoolVar(&replace, "replace", false, "invalidate the host's previous token without a prompt or a warning about that")
	valid.addTo(c)
	return c
}

// confirmReplacement asks on a terminal before a new token invalidates the working token of a host. It
// returns the warning to print after the replacement. A script is not refused, because that is how
// releases have replaced a token.
func (a *app) confirmReplacement(ctx context.Context, host, file string, intended bool) (warning string, err error) {
	if _, err := os.Lstat(file); intended || err == nil { // createToken refuses an existing file
		return "", nil
	}
	lookupCtx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	h, err := a.findHost(lookupCtx, host)
	switch {
	case err != nil && api.AsError(err).Code != api.CodeNotFound: // the request reports a lasting error
		return "if host " + host + " had a token, that token is no longer valid", nil
	case err != nil || !works(h.Credential):
		return "", nil
	case isTerminal(a.In):
		if err := a.confirm(ctx, "invalidate the working token of host "+clean(host)+", and create a new one"); err != nil {
			return "", err
		}
	}
	return "the previous token of host " + host + " is no longer valid, so the host needs the new one; " +
		"--if-not-exists keeps a token, and --replace omits this warning", nil
}

// oldSecretsNote returns a note that lists the disks of a host whose CHAP secrets were fetched with
// its previous token.
func (a *app) oldSecretsNote(ctx context.Context, host string) string {
	l, err := get(ctx, a, api.RouteListDisks)
	var volumes []string
	for _, d := range l.Items {
		if d.Host == host {
			volumes = append(volumes, d.Volume)
		}
	}
	if err != nil || len(volumes) == 0 {
		return ""
	}
	return "\nThe current CHAP secrets of " + strings.Join(volumes, ", ") + " stay valid until the host attaches each disk " +
		"with the new token. To revoke a secret now, run: " + advice.Run("disk detach %s --host %s", volumes[0], host)
}

func (a *app) hostTokenRevokeCmd() *cobra.Command {
	c := a.verb("revoke NAME", "Revoke a host's token, and detach its disks", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		h, err := a.findHost(ctx, args[0])
		if err != nil {
			return err
		}
		if h.Credential.ID == "" {
			return api.Errorf(api.CodeRefused, "upgrade clusterd on every node, then run clusteradm upgrade run",
				"the leader runs an older version that cannot revoke tokens")
		}
		return a.revokeCredential(c.Context(), h.Credential)
	}
	c.Long = `Revoke the token of a host, and detach all its disks at once. This also
invalidates their CHAP secrets and closes their sessions, so I/O on the host
stops.

To replace the token of a host that must keep running, use "host token create
--replace" instead.`
	c.Example = "  clusteradm host token revoke web1"
	return c
}

func (a *app) hostSetCmd() *cobra.Command {
	var (
		c            *cobra.Command
		volumes, add []string
		q            api.HostSet
	)
	c = a.verb("set NAME", "Change which volumes a host may attach", func(ctx context.Context, args []string) (err error) {
		if q.Volumes, err = volumeWords(c, "volume", volumes); err != nil {
			return err
		}
		if q.AddVolumes, err = volumeWords(c, "add-volume", add); err != nil {
			return err
		}
		if given := []bool{q.Volumes != "", q.AddVolumes != "",
			q.AnyVolume}; len(slices.DeleteFunc(given, func(b bool) bool { return !b })) != 1 {
			return usagef("clusteradm host set --help", "host set: give exactly one of --volume, --add-volume and --any-volume")
		}
		h, err := call(ctx, a, api.RouteSetHost, withName(args[0], q))
		if err != nil {
			return err
		}
		return printOne(a, h, hostView())
	})
	c.Long = "Change which volumes a host may attach. The host keeps its token and its disks."
	c.Example = "  clusteradm host set web1 --volume www --volume logs\n  clusteradm host set web1 --add-volume cache"
	c.Flags().StringSliceVar(&volumes, "volume", nil, "allow only this volume; repeat the flag for several")
	c.Flags().StringSliceVar(&add, "add-volume", nil, "allow this volume in addition to the current ones")
	c.Flags().BoolVar(&q.AnyVolume, "any-volume", false, "allow any free volume")
	return c
}

// cluster returns the cluster that this host requests its disks from. A token in file is kept for
// later commands once it has worked.
func (a *app) cluster(file string) (hostdisk.Cluster, error) {
	if file == "" || file == hostTokenFile {
		c, err := a.hostClient(file)
		if err != nil {
			return nil, err
		}
		return hostdisk.Through(c), nil
	}
	c, err := a.tokenClient(file)
	if err != nil {
		return nil, err
	}
	a.cl = c.Client
	return keepsToken{hostdisk.Through(c.Client), c, hostTokenFile}, nil
}

// keepsToken stores the client's token in file after the cluster has granted a disk to it. A token
// that does not work must not replace the one that the host boots with.
type keepsToken struct {
	hostdisk.Cluster
	client *token.Client
	file   string
}

func (k keepsToken) Attach(ctx context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	g, err := k.Cluster.Attach(ctx, q)
	if err == nil {
		err = token.Write(k.file, k.client.Token())
	}
	return g, err
}

// hostClient returns a client for the token in file. Without a file, it returns one for the local
// clusterd or, if none runs here, for the token that the host has kept.
func (a *app) hostClient(file string) (*api.Client, error) {
	if file == "" && a.certs == "" {
		if _, err := os.Lstat(a.socket); errors.Is(err, fs.ErrNotExist) {
			file = hostTokenFile
		}
	}
	if file == "" {
		return a.client()
	}
	c, err := a.tokenClient(file)
	if file == hostTokenFile && errors.Is(err, fs.ErrNotExist) {
		return a.client()
	}
	if err != nil {
		return nil, err
	}
	a.cl = c.Client
	return a.cl, nil
}
