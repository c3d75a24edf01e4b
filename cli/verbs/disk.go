package verbs

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { noun((*app).diskCmd) }

func diskView() view[api.Disk] {
	return view[api.Disk]{
		kind: "Disk",
		name: func(d api.Disk) string { return d.Volume + " " + d.Host },
		cols: []col[api.Disk]{
			{head: "VOLUME", cell: func(d api.Disk) string { return d.Volume }},
			{head: "SIZE", right: true, cell: func(d api.Disk) string { return size.Format(d.Size) }},
			{head: "HOST", cell: func(d api.Disk) string { return d.Host }},
			{head: "SHARED", cell: func(d api.Disk) string { return either(d.Shared, "yes", "no") }},
			{head: "HOST-STATE", cell: func(d api.Disk) string { return either(d.Lost, "fenced", "-") }},
			{head: "READ-ONLY", wide: true, cell: func(d api.Disk) string { return either(d.ReadOnly, "yes", "no") }},
			{head: "USED-BY", wide: true, cell: func(d api.Disk) string { return either(d.Served, "disk serve", "kernel") }},
			{head: "INITIATOR", wide: true, cell: func(d api.Disk) string { return d.Initiator }},
			{head: "TARGET", wide: true, cell: func(d api.Disk) string { return d.Target }},
		},
	}
}

func either(b bool, yes, no string) string {
	if b {
		return yes
	}
	return no
}

func (a *app) diskCmd() *cobra.Command {
	list := a.listVerb("list", "List the volumes that are attached to each host", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListDisks)
		if err != nil {
			return err
		}
		return printList(a, l, diskView())
	})
	return a.group(&cobra.Command{Use: "disk", Short: "Manage the volumes that are attached to hosts as disks"},
		a.withLongTimeout(a.diskAttachCmd()),
		list, a.diskCheckCmd(), a.withLongTimeout(a.diskDetachCmd()), a.diskServeCmd(), a.diskFollowCmd(),
		a.withLongTimeout(a.diskLogoutCmd()), a.diskUpdateUnitsCmd())
}

// withLongTimeout gives a command a longer default timeout. An explicit --timeout still applies.
func (a *app) withLongTimeout(c *cobra.Command) *cobra.Command {
	c.PreRun = func(c *cobra.Command, _ []string) {
		if f := c.Flag("timeout"); f == nil || !f.Changed {
			a.timeout = 10 * defaultTimeout
		}
	}
	return c
}

// host returns the hostdisk.Host for this machine, which prints its progress in an interactive
// session.
func (a *app) host() *hostdisk.Host {
	_, noSocket := os.Lstat(a.socket)
	_, noToken := os.Lstat(hostTokenFile)
	return &hostdisk.Host{Socket: a.socket, External: noSocket != nil && noToken == nil, Log: func(format string, v ...any) {
		if isTerminal(a.In) {
			fmt.Fprintf(a.Err, format+"\n", v...)
		}
	}, Warn: func(format string, v ...any) {
		fmt.Fprintln(a.Err, "warning: "+clean(fmt.Sprintf(format, v...)))
	}}
}

func (a *app) diskAttachCmd() *cobra.Command {
	w := hostdisk.Wish{Boot: true}
	var all bool
	var token, other string
	c := a.verb("attach [VOLUME]", "Attach a volume to this host as a block device",
		func(ctx context.Context, args []string) error {
			if other != "" {
				return a.printScript(ctx, other, args[0], &w)
			}
			cluster, err := a.cluster(token)
			if err != nil {
				return err
			}
			if all {
				return a.attachAll(ctx, cluster)
			}
			w.Volume = args[0]
			d, err := a.host().Attach(ctx, cluster, w)
			if err != nil {
				return err
			}
			err = a.printAttached(d)
			if d.MayAutoactivate() && (!w.Shared || d.Filesystem != "LVM2_member") { // several hosts expect a shared volume group
				fmt.Fprintf(a.Err, "note: this host activates any LVM or RAID on %s. If the disk belongs to a virtual machine, "+
					"deactivate its volume groups (vgchange -an) and arrays (mdadm --stop), and run %s\n",
					clean(d.Volume), advice.Run("disk attach %s --no-autoactivation", d.Volume))
			}
			return err
		})
	attach := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		c.SetContext(hostdisk.KeepCancellation(c.Context()))
		return attach(c, args)
	}
	c.Args = func(_ *cobra.Command, args []string) error {
		if len(args) > 1 || all == (len(args) == 1) {
			return usagef("clusteradm disk attach --help", "disk attach: specify either one volume or --all")
		}
		if all && other != "" {
			return usagef(advice.Run("disk attach VOLUME --print %s", other),
				"disk attach: --print applies to one volume, not to --all")
		}
		if all && w.ReadOnly {
			return usagef("clusteradm disk attach VOLUME --read-only",
				"disk attach: --read-only applies to one volume, not to --all")
		}
		if w.NoAutoactivation && (all || other != "") {
			return usagef("clusteradm disk attach VOLUME --no-autoactivation",
				"disk attach: --no-autoactivation applies to one volume on this host, not to --all or --print")
		}
		return nil
	}
	c.Long = `Attach a volume to this host as a block device, with an iSCSI path to every node
that has a replica. The command configures open-iscsi and multipath-tools in
separate files, and prints the path of the device. The disk is attached again
after a reboot, unless the volume belongs to a service.

A volume is attached to one host at a time, because a filesystem such as ext4 is
corrupted if two hosts mount it. Another host can attach the volume after this
host has detached it or has been fenced. Use --shared for a filesystem that
several hosts can mount. GFS2 is detected and does not need the flag.

On a host that is not a cluster node, pass the file from "clusteradm host token
create" with --token the first time. A token cannot attach a volume that a
service uses or that is a LUN of another target.

--print HOST attaches the volume to another host, and prints a script that sets
up the disk there without Blockhouse. If HOST has a token, it can then also run
"disk attach" for the volume.

With --read-only, the targets refuse all writes from this host until the disk is
detached. --mkfs refuses a disk that is not empty.

Use --no-autoactivation for the disk of a virtual machine. The host otherwise
activates the guest's volume groups and RAID arrays, which can corrupt them.

It is safe to repeat the command. It repairs a broken setup and changes nothing
else.`
	c.Example = "  clusteradm disk attach db --mount /srv/db --mkfs ext4"
	f := c.Flags()
	f.StringVar(&w.Mount, "mount", "", "mount the disk's filesystem on this directory")
	f.StringVar(&w.Mkfs, "mkfs", "", "create a filesystem of this type if the disk is empty: ext4 or xfs")
	f.BoolVar(&w.Shared, "shared", false, "allow other hosts to attach the volume at the same time")
	f.BoolVar(&w.ReadOnly, "read-only", false, "write-protect the disk for this host")
	f.BoolVar(&w.NoAutoactivation, "no-autoactivation", false, "keep this host from activating LVM or RAID on the disk")
	f.StringVar(&token, "token", "", "authenticate with this file from \"host token create\", on a host that is not a node")
	f.StringVar(&other, "print", "", "attach the volume to the named host instead, and print a setup script for that host")
	f.BoolVar(&all, "all", false, "reattach all disks that this host had before it rebooted")
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	return c
}

// printScript grants a volume to a host that runs no Blockhouse software, and prints the script to
// run on that host.
func (a *app) printScript(ctx context.Context, host, volume string, w *hostdisk.Wish) error {
	document := a.format == "json" || a.format == "yaml"
	if !document {
		// Release 0.2.0 has neither this route nor tenants. The next request reports any other
		// error.
		self, err := get(ctx, a, api.RouteGetSelf)
		if err == nil && self.Principal.Kind == api.KindTenant {
			return api.Errorf(api.CodeDenied, "ask an operator for the script, or add -o json to attach the volume without one",
				"print a script for %s: a tenant does not receive the CHAP secret that the script needs", host).
				WithReason(api.ReasonRole)
		}
	}
	g, err := call(ctx, a, api.RouteAttachDisk,
		api.DiskAttach{Volume: volume, Host: host, Shared: w.Shared, ReadOnly: w.ReadOnly})
	if err != nil {
		return err
	}
	if document {
		return a.writeDoc(a.Out, g)
	}
	fmt.Fprint(a.Out, hostdisk.Script(&g))
	return nil
}

// printAttached prints the device path on stdout for scripts, and further details on stderr.
func (a *app) printAttached(d hostdisk.Disk) error {
	switch a.format {
	case "json", "yaml":
		return a.writeObject(a.Out, "AttachedDisk", d)
	case "name":
		fmt.Fprintln(a.Out, d.Device)
		return nil
	}
	fmt.Fprintln(a.Out, d.Device)
	up := 0
	for _, p := range d.Paths {
		if p.Up {
			up++
		}
	}
	text := fmt.Sprintf("%s: %s, %d of %d %s", clean(d.Volume), size.Format(d.Size), up, len(d.Paths),
		plural(len(d.Paths), "path"))
	if d.Filesystem != "" {
		text += ", " + clean(d.Filesystem)
	}
	if d.Made {
		text += " (new)"
	}
	if d.ReadOnly {
		text += ", read-only"
	}
	if d.Mount != "" {
		text += ", mounted on " + clean(d.Mount)
	}
	fmt.Fprintln(a.Err, text)
	if d.Service != "" {
		fmt.Fprintf(a.Err, "%s belongs to the service %s, so it is not attached at boot\n", clean(d.Volume), clean(d.Service))
	}
	for _, p := range d.Paths {
		if !p.Up {
			fmt.Fprintf(a.Err, "warning: no path through %s (%s): %s\n", clean(p.Node), clean(p.Address), clean(p.Why))
		}
	}
	return nil
}

// attachAll reattaches the disks of this host after a reboot. The cluster may still be starting.
func (a *app) attachAll(ctx context.Context, c hostdisk.Cluster) error {
	wishes, err := a.host().Wishes()
	if err != nil {
		return err
	}
	failed := attachWithRetry(ctx, wishes, time.Second, func(ctx context.Context, w hostdisk.Wish) error {
		d, err := a.host().Attach(ctx, c, w)
		if err == nil {
			err = a.printAttached(d)
		}
		return err
	})
	var code api.Code
	for _, w := range wishes {
		if err := failed[w.Volume]; err != nil {
			fmt.Fprintf(a.Err, "%s: %s\n", clean(w.Volume), clean(err.Error()))
			code = api.AsError(err).Code
		}
	}
	if len(failed) > 0 {
		return api.Errorf(code, "clusteradm disk check", "some disks of this host could not be attached")
	}
	return nil
}

// attachWithRetry attaches disks, and retries each until it succeeds, fails permanently or ctx is
// done. It returns the last error of each disk that is not attached. The disks are tried in turn,
// and each attempt gets a share of the remaining time, so that an unavailable disk does not block
// the others.
func attachWithRetry(ctx context.Context, left []hostdisk.Wish, pause time.Duration,
	attach func(context.Context, hostdisk.Wish) error) map[string]error {
	failed := map[string]error{}
	for {
		var again []hostdisk.Wish
		for i, w := range left {
			turn, cancel := ctx, context.CancelFunc(func() {})
			if end, ok := ctx.Deadline(); ok {
				turn, cancel = context.WithTimeout(ctx, time.Until(end)/time.Duration(len(left)-i))
			}
			err := attach(turn, w)
			cancel()
			if err == nil {
				delete(failed, w.Volume)
				continue
			}
			failed[w.Volume] = err
			final := []api.Code{api.CodeRefused, api.CodeNotFound, api.CodeUsage}
			if !slices.Contains(final, api.AsError(err).Code) {
				again = append(again, w)
			}
		}
		if left = again; len(left) == 0 || !wait(ctx, pause) {
			return failed
		}
	}
}

// wait sleeps for d. It returns false if ctx is done first.
func wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (a *app) diskDetachCmd() *cobra.Command {
	var force bool
	var from, token string
	c := a.verb("detach VOLUME", "Detach a disk from this host and remove its configuration",
		func(ctx context.Context, args []string) error {
			if from != "" {
				if err := a.confirm(ctx, "detach "+args[0]+" from "+from+
					" and lose the data that the host has not written yet"); err != nil {
					return err
				}
				d, err := call(ctx, a, api.RouteDetachDisk, api.DiskDetach{Volume: args[0], Host: from})
				if err != nil {
					return err
				}
				a.warn(d.Warning)
				return a.printDone(d, "")
			}
			cl, err := a.hostClient(token)
			if err != nil {
				return err
			}
			done := false
			if has, err := a.host().Has(args[0]); err == nil && !has {
				if done, err = detachDead(ctx, cl, args[0], force); err != nil {
					return err
				}
			}
			if !done {
				if err := a.host().Detach(ctx, hostdisk.Through(cl), args[0], force); err != nil {
					return err
				}
			}
			return a.printDone(api.Done{Message: "disk " + args[0] + " is detached from this host"}, "")
		})
	c.Long = `Unmount a disk, log out of its targets, remove the configuration that "disk
attach" created, and release the volume for other hosts. The volume keeps its
data.

Use --host to detach the volume from another host that is down. The targets
revoke that host's access first.`
	c.Flags().BoolVar(&force, "force", false,
		"detach the disk even if it is in use or has no path left; unwritten data is lost")
	c.Flags().StringVar(&token, "token", "", "authenticate with this file from \"host token create\"")
	c.Flags().StringVar(&from, "host", "", "detach the volume from the named host, which is down, instead of from this host")
	c.ValidArgsFunction = complete(a, api.RouteListDisks, func(d api.Disk) string { return d.Volume })
	return c
}

// checkedDisk is a disk together with its faults.
type checkedDisk struct {
	hostdisk.Disk `yaml:",inline"`
	Faults        []hostdisk.Fault `json:"faults" yaml:"faults"`
	// ServedBy is the PID of the disk serve process that holds the disk, or "?" if the PID is
	// unknown.
	ServedBy string `json:"served_by,omitempty" yaml:"served_by,omitempty"`
}

// checkDisk checks a disk of this host for faults, whether it is attached through the kernel or by
// disk serve.
func (a *app) checkDisk(ctx context.Context, cl *api.Client, volume string) (x checkedDisk, err error) {
	if has, err := a.host().Has(volume); err == nil && !has {
		g, err := currentGrant(ctx, cl, volume)
		if err != nil {
			return x, err
		}
		if g != nil {
			return checkServed(g)
		}
	}
	x.Disk, x.Faults, err = a.host().Check(ctx, hostdisk.Through(cl), volume)
	return x, err
}

func (a *app) diskCheckCmd() *cobra.Command {
	c := a.verb("check [VOLUME]", "Check the disks of this host for problems",
		func(ctx context.Context, args []string) error {
			cl, err := a.hostClient("")
			if err != nil {
				return err
			}
			if len(args) == 0 {
				if args, err = a.host().Volumes(); err != nil {
					return err
				}
			}
			var all []checkedDisk
			bad := false
			for _, volume := range args {
				x, err := a.checkDisk(ctx, cl, volume)
				if err != nil {
					return err
				}
				d, faults := x.Disk, x.Faults
				all = append(all, x)
				bad = bad || len(faults) > 0
				for _, p := range d.Paths {
					bad = bad || !p.Up
				}
			}
			if a.format == "json" || a.format == "yaml" {
				err = a.writeObject(a.Out, "CheckedDisks", map[string]any{"items": all})
			} else {
				a.printChecked(all)
			}
			if err == nil && bad {
				err = exitStatus(1)
			}
			return err
		})
	c.Long = `Check the disks of this host. The command prints each problem, including the
reason for each missing path, and how to fix it. The exit status is 1 if there
is a problem.

The command changes nothing, except that it logs in again if a new token of this
host has replaced the CHAP secret of a disk.`
	return c
}

func (a *app) printChecked(all []checkedDisk) {
	if len(all) == 0 {
		fmt.Fprintln(a.Out,
			"No disk is attached to this host. To check a disk that \"disk serve\" exports, run: clusteradm disk check VOLUME")
	}
	for _, d := range all {
		var said strings.Builder
		tell := func(what, next string) {
			fmt.Fprintf(&said, "  %s\n    next: %s\n", clean(what), clean(next))
		}
		up := 0
		for _, p := range d.Paths {
			if p.Up {
				up++
				continue
			}
			tell("no path through "+p.Node+" ("+p.Address+"): "+p.Why, p.Next)
		}
		for _, f := range d.Faults {
			tell(f.What, f.Next)
		}
		state := fmt.Sprintf("%d of %d %s up", up, len(d.Paths), plural(len(d.Paths), "path"))
		switch {
		case d.ServedBy != "":
			state = "served by process " + d.ServedBy + " (clusteradm disk serve)"
		case len(d.Paths) == 0:
			state = "not attached"
		case said.Len() == 0:
			state = "ok, " + state
		}
		if d.Service != "" {
			state += " (service " + clean(d.Service) + ")"
		}
		fmt.Fprintf(a.Out, "%s: %s\n%s", clean(d.Volume), state, said.String())
	}
}
