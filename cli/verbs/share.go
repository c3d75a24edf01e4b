package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).shareCmd) }

// sharePollInterval is how often a command checks whether its change is in effect.
const sharePollInterval = 250 * time.Millisecond

// shareFilesWait is how long a command waits for a file server to update the permissions of existing files.
const shareFilesWait = 30 * time.Second

func (a *app) shareCmd() *cobra.Command {
	show := a.verb("show NAME", "Show a share and its connected clients", func(ctx context.Context, args []string) error {
		return a.showShare(ctx, args[0])
	})
	edit, adopt := a.shareEditCmd(), a.shareAdoptCmd()
	remove := a.shareRemoveVerb("share", api.RouteRemoveShare, "Stop serving a share, and keep its files")
	for _, c := range []*cobra.Command{show, edit, adopt, remove} {
		c.ValidArgsFunction = complete(a, api.RouteListShares, shareView().name)
	}
	return a.group(&cobra.Command{Use: "share", Short: "Manage NFS and SMB shares and their users"}, a.shareCreateCmd(),
		a.listVerb("list", "List the shares", listPrinter(a, api.RouteListShares, shareView())),
		show, edit, adopt, remove, a.shareUserCmd(), a.shareGroupCmd())
}

func shareView() view[api.Share] {
	space := func(bytes func(*api.ShareUsage) int64) func(api.Share) string {
		return func(s api.Share) string {
			if s.Usage == nil {
				return "-"
			}
			return size.Format(bytes(s.Usage))
		}
	}
	return view[api.Share]{
		kind: "Share",
		name: func(s api.Share) string { return s.Name },
		more: printShareDetails,
		cols: []col[api.Share]{
			{head: "NAME", cell: func(s api.Share) string { return s.Name }},
			{head: "STATE", state: true, cell: func(s api.Share) string { return string(s.State) }},
			{head: "NODE", cell: func(s api.Share) string { return dash(s.Node) }},
			{head: "NFS", cell: func(s api.Share) string { return either(len(s.NFS) > 0, s.Address+":/"+s.Name, "-") }},
			{head: "SMB", cell: func(s api.Share) string { return either(s.SMB, "//"+s.Address+"/"+s.Name, "-") }},
			{head: "USED", right: true, cell: space(func(u *api.ShareUsage) int64 { return u.Used })},
			{head: "FREE", right: true, cell: space(func(u *api.ShareUsage) int64 { return u.Free })},
			{head: "CLIENTS", right: true, cell: func(s api.Share) string {
				return either(s.Usage == nil, "-", strconv.Itoa(len(s.Clients)))
			}},
			{head: "SERVICE", wide: true, cell: func(s api.Share) string { return s.Service }},
			{head: "VOLUME", wide: true, cell: func(s api.Share) string { return s.Volume }},
			{head: "QUOTA", wide: true, cell: func(s api.Share) string { return formatShareQuota(s.Quota) }},
			{head: "NETWORKS", wide: true, cell: func(s api.Share) string { return formatExports(s.NFS) }},
			{head: "ALLOW", wide: true, cell: func(s api.Share) string { return formatGrants(s.Allow) }},
			{head: "GUEST", wide: true, cell: func(s api.Share) string { return cmp.Or(s.Guest, "none") }},
			{head: "COMMENT", wide: true, cell: func(s api.Share) string { return dash(s.Comment) }},
		},
	}
}

func printShareDetails(w io.Writer, _ *app, s api.Share) {
	if s.Why != "" {
		fmt.Fprintln(w, "reason: "+clean(s.Why))
	}
	for _, line := range [][2]string{{"administrators", strings.Join(s.Admins, ",")}, {"SMB networks", strings.Join(s.SMBNetworks, ",")},
		{"SMB encryption", either(s.SMBEncrypt, "required", "")}, {"NFS groups", either(s.ClientGroups, "those of the clients", "")},
		{"pending", s.Pending}} {
		if line[1] != "" {
			fmt.Fprintln(w, line[0]+": "+clean(line[1]))
		}
	}
	for _, notice := range s.Notices {
		fmt.Fprintln(w, "notice: "+clean(notice))
	}
	for _, c := range s.Clients {
		fmt.Fprintln(w, clean(strings.TrimSpace("client: "+c.Protocol+" "+c.Address+" "+c.User)))
	}
	for _, v := range s.Versions {
		fmt.Fprintln(w, "previous version: "+clean(v))
	}
}

func (a *app) showShare(ctx context.Context, name string) error {
	s, err := call(ctx, a, api.RouteGetShare, api.ByName{Name: name})
	if err != nil {
		return err
	}
	return printOne(a, s, shareView())
}

// awaitShares waits until the running file servers have applied all changes. If service is not
// empty, only its server counts. If files is set, it also waits briefly for the permissions of existing
// files, and then warns.
func (a *app) awaitShares(ctx context.Context, service string, files bool) error {
	why := "the cluster does not respond"
	var pendingSince time.Time
	_, err := poll.Until(ctx, poll.Loop{Interval: sharePollInterval}, reader(a, api.RouteListShares.With(api.None{})),
		func(l api.List[api.Share]) (bool, error) {
			i := slices.IndexFunc(l.Items, func(s api.Share) bool {
				return cmp.Or(service, s.Service) == s.Service &&
					slices.Contains([]api.ShareState{api.ShareUpdating, api.ShareDegraded, api.ShareUnknown}, s.State)
			})
			if i < 0 {
				i = slices.IndexFunc(l.Items, func(s api.Share) bool { return cmp.Or(service, s.Service) == s.Service && s.Pending != "" })
				if i < 0 || !files {
					return true, nil
				}
				why, pendingSince = "share "+l.Items[i].Name+": "+l.Items[i].Pending, cmp.Or(pendingSince, time.Now())
				waited := time.Since(pendingSince) > min(shareFilesWait, a.timeout/2)
				a.warn(either(waited, why, ""))
				return waited, nil
			}
			s := l.Items[i]
			why = s.Why
			if s.State == api.ShareDegraded {
				return false, api.Errorf(api.CodeInternal, "fix the cause; the node keeps retrying",
					"the change is recorded, but service %s on %s reports: %s", s.Service, s.Node, why)
			}
			return false, nil
		})
	if poll.AsExpired(err) != nil {
		return api.Errorf(api.CodeTimeout, "clusteradm share list", "the change is recorded, but is not in effect yet: %s", why)
	}
	return err
}

func (a *app) shareCreateCmd() *cobra.Command {
	var q api.ShareCreate
	var server api.ShareServer
	var c *cobra.Command
	c = a.verb("create NAME", "Create a share, and its volume and NAS service if needed", func(ctx context.Context, args []string) error {
		const help = "clusteradm share create --help"
		changed := c.Flags().Changed
		if slices.ContainsFunc([]string{"size", "volume", "ip", "replicas", "interface", "gateway", "nodes", "nfs3",
			"client-groups"}, changed) {
			q.Server = &server
		}
		switch q.Name = args[0]; {
		case q.Server != nil && (server.Size == 0 && server.Volume == "" || server.Address == ""):
			return usagef("add the missing flag; to change an existing service, use clusteradm service edit",
				"share create: these flags describe a new NAS service, which needs --ip, and either --size or --volume")
		case changed("nodes") && len(server.Nodes) == 0, changed("service") && q.Service == "", changed("volume") && server.Volume == "":
			return usagef(help, "share create: --nodes, --service and --volume must not be empty")
		case changed("replicas") && server.Replicas < 1:
			return usagef(help, "share create: invalid --replicas %d: must be 1 to 3", server.Replicas)
		}
		err := a.changeShare(ctx, api.RouteCreateShare.With(q), q.Server != nil)
		// The cluster waits for the service on an existing volume, but only for as long as a request may take.
		if e := (*api.Error)(nil); server.Volume != "" && errors.As(err, &e) && e.Code == api.CodeTimeout && ctx.Err() == nil {
			if _, err := a.serviceUntil(ctx, cmp.Or(q.Service, q.Name), isRunning); err != nil {
				return err
			}
			return a.changeShare(ctx, api.RouteCreateShare.With(q), true)
		}
		return err
	})
	c.Long = `Create a share. With --size and --ip, the command also creates a replicated
volume, an XFS filesystem and a NAS service that fails over with its address.
With only --service, it adds the share to an existing NAS service without
interrupting the clients of that service.

With --volume, the command imports the users and groups that the volume has
recorded. It refuses the volume if an account would get another's files. Any
other share serves the files of a removed share only with --reuse-files.

The command checks the packages and the network of each node before it creates
anything, and it is safe to repeat after an interruption.`
	c.Example = `  clusteradm share create office --size 500G --ip 192.0.2.60/24 --nfs 192.0.2.0/24:rw --smb
  clusteradm share create scans --service office --smb --guest rw --quota 20G`
	f := c.Flags()
	f.StringVar(&q.Service, "service", "", "name of the NAS service (default: the name of the share)")
	f.Var((*sizeFlag)(&server.Size), "size", "size of the new volume: "+size.Help)
	f.StringVar(&server.Volume, "volume", "", "use this volume, which must be empty or contain XFS, instead of a new one")
	f.StringVar(&server.Address, "ip", "", "IPv4 `ADDRESS/PREFIX` of the new service")
	f.IntVar(&server.Replicas, "replicas", 0, filesystemReplicasHelp)
	f.StringVar(&server.Interface, "interface", "", "network interface (default: the one on the network of --ip)")
	f.StringVar(&server.Gateway, "gateway", "", "default gateway (default: the node's routes on the network of --ip)")
	f.StringSliceVar(&server.Nodes, "nodes", nil, "run the new service only on these nodes, in this order of preference")
	f.BoolVar(&server.NFS3, "nfs3", false, "let the new service also serve NFSv3")
	f.BoolVar(&server.ClientGroups, "client-groups", false, "let the new service use the groups that NFS clients send")
	addShareFlags(c, &q.Settings)
	return a.withLongTimeout(c)
}

// changeShare sends a request, waits until it is in effect, and prints the share.
func (a *app) changeShare(ctx context.Context, request api.Request[api.Share], awaitService bool) error {
	s, err := send(ctx, a, request)
	if err != nil {
		return err
	}
	if a.warn(s.Warning); awaitService {
		if _, err := a.serviceUntil(ctx, s.Service, isRunning); err != nil {
			return err
		}
	}
	if err := a.awaitShares(ctx, s.Service, true); err != nil {
		return err
	}
	return a.showShare(ctx, s.Name)
}

func (a *app) shareEditCmd() *cobra.Command {
	var q api.ShareSettings
	c := a.verb("edit NAME", "Change a share while it is in use", func(ctx context.Context, args []string) error {
		if q == (api.ShareSettings{}) {
			return usagef("clusteradm share edit --help", "share edit: no setting was given")
		}
		return a.changeShare(ctx, api.RouteEditShare.With(withName(args[0], q)), false)
	})
	c.Long = `Change a share. A flag that takes a list replaces the whole list. Only the
clients whose rights change are interrupted.`
	c.Example = "  clusteradm share edit office --allow @staff:rw,carol:ro --quota 100G"
	addShareFlags(c, &q)
	return a.withLongTimeout(c)
}

func (a *app) shareAdoptCmd() *cobra.Command {
	c := a.verb("adopt NAME", "Let the writers of a share change the files that were copied in", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "let all writers of share "+clean(args[0])+" change every file that others may read"); err != nil {
			return err
		}
		return a.changeShare(ctx, api.RouteAdoptShare.With(api.ByName{Name: args[0]}), false)
	})
	c.Long = `Give the share's permissions to its top directory, and to each file and directory
that others may read. The share's writers can then do what the owner can. Owners
do not change, and neither does a file that has a Windows ACL or that others may
not read. Only a rollback to a snapshot undoes the command.

The share stays online. On a large share, the work continues after the command
has returned, and share show reports it as pending.`
	c.Example = "  clusteradm share adopt office"
	return a.withLongTimeout(c)
}

func (a *app) shareRemoveVerb(kind string, route api.Endpoint[api.ByName, api.Done], short string) *cobra.Command {
	return a.withLongTimeout(a.verb("remove NAME", short, func(ctx context.Context, args []string) error {
		var share api.Share // it stays empty for users and groups, which concern all services
		if route == api.RouteRemoveShare {
			share, _ = call(ctx, a, api.RouteGetShare, api.ByName{Name: args[0]}) // the removal reports the same error
		}
		if err := a.confirm(ctx, "remove "+kind+" "+clean(args[0])); err != nil {
			return err
		}
		done, err := call(ctx, a, route, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		if err := a.awaitShares(ctx, share.Service, true); err != nil {
			return err
		}
		return a.printDone(done, "")
	}))
}
