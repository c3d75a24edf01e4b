package verbs

import (
	"cmp"
	"context"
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
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() {
	for _, command := range []func(*app) *cobra.Command{(*app).fsCreateCmd, (*app).fsAdoptCmd, (*app).fsListCmd, (*app).fsShowCmd,
		(*app).fsGrowCmd, (*app).fsHostCmd, (*app).fsRemoveCmd} {
		subcommand("fs", command)
	}
}

// fsPollInterval is how often a command checks the progress of a filesystem.
const fsPollInterval = 500 * time.Millisecond

func managedFSView() view[api.ManagedFilesystem] {
	type fs = api.ManagedFilesystem
	hosts := func(mounted bool) func(fs) string {
		return func(f fs) string {
			var nodes []string
			for _, h := range f.Hosts {
				if (h.State == api.MountMounted) == mounted {
					nodes = append(nodes, h.Node+either(mounted, "", "("+string(h.State)+")"))
				}
			}
			return join(nodes)
		}
	}
	return view[fs]{
		kind: "ManagedFilesystem",
		name: func(f fs) string { return f.Name },
		cols: []col[fs]{
			{head: "NAME", cell: func(f fs) string { return f.Name }},
			{head: "STATE", state: true, cell: managedFSState},
			{head: "SIZE", right: true, cell: func(f fs) string { return size.Format(cmp.Or(f.Size, f.VolumeSize)) }},
			{head: "MOUNT", cell: func(f fs) string { return f.Mount }},
			{head: "MOUNTED-ON", cell: hosts(true)},
			{head: "OTHER-HOSTS", cell: hosts(false)},
			{head: "VOLUME", wide: true, cell: func(f fs) string { return dash(cmp.Or(f.Volume, f.LogicalVolume)) }},
			{head: "REPLICAS", wide: true, cell: func(f fs) string { return strconv.Itoa(f.Replicas) }},
			{head: "JOURNALS", wide: true, cell: func(f fs) string { return strconv.Itoa(f.Journals) }},
			{head: "TABLE", wide: true, cell: func(f fs) string { return f.Table }},
			{head: "OPTIONS", wide: true, cell: func(f fs) string { return dash(f.Options) }},
			{head: "DEVICE", wide: true, cell: func(f fs) string { return dash(f.Device) }},
		},
		more: func(w io.Writer, _ *app, f fs) {
			if f.Why != "" {
				fmt.Fprintln(w, "waiting: "+clean(f.Why))
			}
			for _, h := range f.Hosts {
				if h.Why != "" || h.Error != nil {
					fmt.Fprintln(w, clean(describeFSHost(h)))
				}
			}
		},
	}
}

// managedFSState returns the state for a table. A ready filesystem has a reason only while it is blocked.
func managedFSState(f api.ManagedFilesystem) string {
	return either(f.State == api.FilesystemReady && f.Why != "", "blocked", string(f.State))
}

func describeFSHost(h api.FilesystemHost) string {
	if h.Error != nil {
		return h.Node + ": " + h.Error.Message
	}
	return h.Node + ": " + cmp.Or(h.Why, string(h.State))
}

// fsVerb returns a command whose first argument names a managed filesystem.
func (a *app) fsVerb(use, short string, run func(ctx context.Context, args []string) error) *cobra.Command {
	c := a.verb(use, short, run)
	c.ValidArgsFunction = complete(a, api.RouteListManagedFilesystems, func(f api.ManagedFilesystem) string { return f.Name })
	return c
}

// fsGoal describes what a command waits for.
type fsGoal struct {
	// pending reports whether the command must wait for a host. It may be nil.
	pending func(api.FilesystemHost) bool
	// ready makes the command wait until the filesystem has its full size and all journals.
	ready bool
}

// check returns what the goal is still waiting for, or the failure of a host that it depends on.
// Failures that may pass without an operator only count as waiting.
func (g fsGoal) check(f api.ManagedFilesystem) (waiting []string, err error) {
	unready := g.ready && f.State != api.FilesystemReady
	if unready {
		waiting = append(waiting, cmp.Or(f.Why, "the filesystem is in the state "+string(f.State)))
	}
	for _, h := range f.Hosts {
		pending := g.pending != nil && g.pending(h)
		if e := h.Error; e != nil && (pending || unready && h.State == api.MountMounted) &&
			!slices.Contains([]api.Code{api.CodeTimeout, api.CodeNoQuorum, api.CodeUnreachable}, e.Code) {
			return nil, api.Errorf(e.Code, "on "+h.Node+": "+cmp.Or(e.Next, "journalctl -u clusterd")+"; then repeat the command",
				"filesystem %s: %s; the node keeps retrying", f.Name, describeFSHost(h)).WithReason(e.Reason)
		}
		if pending {
			waiting = append(waiting, describeFSHost(h))
		}
	}
	return waiting, nil
}

// changeFS sends a change of a filesystem and waits until the goal is reached.
func (a *app) changeFS(ctx context.Context, request api.Request[api.ManagedFilesystem], goal fsGoal) (api.ManagedFilesystem, error) {
	f, err := send(ctx, a, request)
	if err != nil {
		return f, err
	}
	a.warn(f.Warning)
	return a.awaitFS(ctx, f, goal)
}

// awaitFS waits until the goal is reached. f is the latest state of the filesystem.
func (a *app) awaitFS(ctx context.Context, f api.ManagedFilesystem, goal fsGoal) (api.ManagedFilesystem, error) {
	warning, shown := f.Warning, ""
	reached := func(now api.ManagedFilesystem) (bool, error) {
		f = now
		f.Warning = warning
		waiting, err := goal.check(f)
		if text := strings.Join(waiting, "; "); text != "" && text != shown {
			shown = text
			if isTerminal(a.Err) {
				fmt.Fprintln(a.Err, "waiting: "+clean(text))
			}
		}
		return len(waiting) == 0, err
	}
	ok, err := reached(f)
	if !ok && err == nil {
		read := api.RouteGetFilesystem.With(api.ByName{Name: f.Name})
		_, err = poll.Until(ctx, poll.Loop{Interval: fsPollInterval}, reader(a, read), reached)
	}
	if poll.AsExpired(err) != nil {
		err = api.Errorf(api.CodeTimeout, "repeat the command, or run "+advice.Run("fs show %s", f.Name),
			"the change of filesystem %s is recorded, but has not finished: %s", f.Name, shown)
	}
	return f, err
}

// changeAndShowFS is like changeFS, and prints the resulting filesystem.
func (a *app) changeAndShowFS(ctx context.Context, request api.Request[api.ManagedFilesystem], goal fsGoal) error {
	f, err := a.changeFS(ctx, request, goal)
	if err != nil {
		return err
	}
	return printOne(a, f, managedFSView())
}

func notMountedYet(h api.FilesystemHost) bool {
	return h.State == api.MountMounting || h.State == api.MountUnmounted
}

func (a *app) fsCreateCmd() *cobra.Command {
	var q api.FilesystemCreate
	var reserve bool
	var sz sizeFlag
	var c *cobra.Command
	c = a.verb("create NAME", "Create a GFS2 filesystem and mount it on the hosts", func(ctx context.Context, args []string) error {
		const help = "clusteradm fs create --help"
		switch q.Name, q.Size = args[0], int64(sz); {
		case q.Size == 0 || q.Mount == "":
			return usagef(help, "fs create: --size and --mount are required")
		case c.Flags().Changed("hosts") && len(q.Hosts) == 0:
			return usagef(help, "fs create: --hosts is empty: name the nodes, or omit the flag to use all hosts")
		case c.Flags().Changed("lv") && q.LogicalVolume == "":
			return usagef(help, "fs create: --lv is empty: must be GROUP/VOLUME")
		case c.Flags().Changed("replicas") && q.Replicas < 1:
			return usagef(help, "fs create: invalid --replicas %d: must be 1 to 3", q.Replicas)
		}
		if c.Flags().Changed("reserve") {
			q.Reserved = &reserve
		}
		f, err := a.changeFS(ctx, api.RouteCreateFilesystem.With(q), fsGoal{pending: notMountedYet, ready: true})
		if err != nil {
			return err
		}
		return printCreated(a, f, managedFSView(), briefFilesystem)
	})
	c.Long = `Create a volume, format it as GFS2 with a journal for each host and up to four
spare journals, and mount it on the hosts, now and after every boot. The mounts
have errors=panic. A host that is down mounts the filesystem when it returns.

With --lv, the command creates a logical volume in a shared volume group instead.
The group's disks may be volumes of this cluster or LUNs of another array.

Each host needs the gfs2 kernel module. For a volume, it needs open-iscsi and
multipath-tools. For a logical volume, it needs lvm2, "lvm enable" and the group's
disks. The command checks all hosts before it creates anything. It never formats
an existing volume, and it is safe to repeat after an interruption.`
	c.Example = "  clusteradm fs create shared --size 100G --mount /srv/shared\n" +
		"  clusteradm fs create data --lv vg0/data --size 100G --mount /srv/data"
	f := c.Flags()
	f.StringVar(&q.LogicalVolume, "lv", "", "create this logical volume, GROUP/VOLUME, in a shared volume group")
	f.Var(&sz, "size", "size of the filesystem: "+size.Help)
	f.StringVar(&q.Mount, "mount", "", "mount the filesystem on this directory, which must be empty or missing")
	f.StringSliceVar(&q.Hosts, "hosts", nil, "mount the filesystem on these nodes (default: all nodes with the host role)")
	f.BoolVar(&reserve, "reserve", false,
		"fail unless the disk space can be reserved; --reserve=false reserves none (default: reserve it if possible)")
	f.IntVar(&q.Replicas, "replicas", 0, filesystemReplicasHelp)
	f.StringVar(&q.Options, "options", "noatime", "mount options, such as noatime,acl,quota=on")
	return a.withLongTimeout(c)
}

func (a *app) fsListCmd() *cobra.Command {
	return a.listVerb("list", "List the managed filesystems", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListManagedFilesystems)
		if err != nil {
			return err
		}
		return printList(a, l, managedFSView())
	})
}

func (a *app) fsShowCmd() *cobra.Command {
	return a.fsVerb("show NAME", "Show a filesystem and its state on each host", func(ctx context.Context, args []string) error {
		f, err := call(ctx, a, api.RouteGetFilesystem, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, f, managedFSView())
	})
}

func (a *app) fsGrowCmd() *cobra.Command {
	var sz sizeFlag
	c := a.fsVerb("grow NAME", "Grow a mounted filesystem and its volume", func(ctx context.Context, args []string) error {
		if sz == 0 {
			return usagef("clusteradm fs grow --help", "fs grow: --size is required")
		}
		q := withName(args[0], api.FilesystemGrow{Size: int64(sz)})
		return a.changeAndShowFS(ctx, api.RouteGrowFilesystem.With(q), fsGoal{ready: true})
	})
	c.Long = `Grow the volume of a filesystem, wait until every host sees the new size, and
grow the filesystem while it stays mounted. GFS2 cannot shrink.`
	c.Example = "  clusteradm fs grow shared --size 200G"
	c.Flags().Var(&sz, "size", "new size of the filesystem: "+size.Help)
	return a.withLongTimeout(c)
}

func (a *app) fsHostCmd() *cobra.Command {
	add := a.fsVerb("add NAME NODE", "Mount a filesystem on a node, now and after every boot",
		func(ctx context.Context, args []string) error {
			pending := func(h api.FilesystemHost) bool { return h.Node == args[1] && notMountedYet(h) }
			q := withName(args[0], api.FilesystemHostChange{Add: args[1]})
			return a.changeAndShowFS(ctx, api.RouteChangeFilesystemHost.With(q), fsGoal{pending: pending})
		})
	add.Long = `Mount a filesystem on a node, now and after every boot. The command adds a
journal if no spare one is left. The node then waits until each other host has
unmounted the filesystem and mounted it again. For a node that is already a
host, the command mounts the filesystem again if it was unmounted.`
	remove := a.fsVerb("remove NAME NODE", "Unmount a filesystem on a node and detach its disk",
		func(ctx context.Context, args []string) error {
			pending := func(h api.FilesystemHost) bool { return h.Node == args[1] }
			q := withName(args[0], api.FilesystemHostChange{Remove: args[1]})
			return a.changeAndShowFS(ctx, api.RouteChangeFilesystemHost.With(q), fsGoal{pending: pending})
		})
	remove.Long = `Unmount a filesystem on a node and detach its disk. The unmount is never forced,
so stop the processes that use the filesystem first. The node's journal remains
for the next host.`
	return a.group(&cobra.Command{Use: "host", Short: "Manage the nodes that mount a filesystem"},
		a.withLongTimeout(add), a.withLongTimeout(remove))
}

func (a *app) fsRemoveCmd() *cobra.Command {
	var q api.FilesystemRetire
	c := a.fsVerb("remove NAME", "Unmount a filesystem on all hosts and delete its volume",
		func(ctx context.Context, args []string) error {
			f, err := call(ctx, a, api.RouteGetFilesystem, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			if err := a.confirm(ctx, "unmount filesystem "+clean(args[0])+" on all hosts"+
				either(q.KeepVolume || f.LogicalVolume != "", "", " and delete its data")); err != nil {
				return err
			}
			done, err := a.removeFS(ctx, args[0], q)
			if err != nil {
				return err
			}
			return a.printDone(done, "")
		})
	c.Long = `Unmount a filesystem on all hosts, and then delete its volume as "volume delete"
does. Nothing is deleted while a host still uses the filesystem. To cancel a
removal that has not finished, add the hosts again with "fs host add".

A logical volume is always kept, because its deletion could not be undone.`
	c.Flags().BoolVar(&q.KeepVolume, "keep-volume", false, "keep the volume and its data")
	return a.withLongTimeout(c)
}

// removeFS waits until all hosts have unmounted a filesystem, and removes it.
func (a *app) removeFS(ctx context.Context, name string, q api.FilesystemRetire) (api.Done, error) {
	all := func(api.FilesystemHost) bool { return true }
	retire := api.RouteRetireFilesystem.With(withName(name, q))
	if _, err := a.changeFS(ctx, retire, fsGoal{pending: all}); err != nil {
		return api.Done{}, err
	}
	return call(ctx, a, api.RouteRemoveFilesystem, api.ByName{Name: name})
}
