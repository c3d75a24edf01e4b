package verbs

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) fsAdoptCmd() (c *cobra.Command) {
	var q api.FilesystemAdopt
	c = a.verb("adopt VOLUME", "Manage the GFS2 filesystem on an existing volume, and mount it on the hosts",
		func(ctx context.Context, args []string) error {
			const help = "clusteradm fs adopt --help"
			switch {
			case q.Mount == "":
				return usagef(help, "fs adopt: --mount is required")
			case c.Flags().Changed("lv") && q.LogicalVolume == "":
				return usagef(help, "fs adopt: --lv is empty: must be GROUP/VOLUME")
			case q.LogicalVolume == "" && strings.Contains(args[0], "/"):
				return usagef(advice.Run("fs adopt NAME --lv %s --mount %s", args[0], q.Mount),
					"fs adopt: %.100q is not the name of a volume; a logical volume needs --lv", args[0])
			case c.Flags().Changed("hosts") && len(q.Hosts) == 0:
				return usagef(help, "fs adopt: --hosts is empty: name the nodes, or omit the flag to use all hosts")
			}
			adopt := api.RouteAdoptFilesystem.With(withName(args[0], q))
			f, err := a.changeFS(ctx, adopt, fsGoal{pending: notMountedYet, ready: true})
			switch {
			case err == nil:
				return printOne(a, f, managedFSView())
			case f.State == api.FilesystemAdopting && api.AsError(err).Reason == api.ReasonMismatch:
				return a.cancelAdoption(ctx, f)
			}
			return err
		})
	c.Long = `Turn a clone, a restored backup or any other volume with GFS2 into a managed
filesystem with the volume's name, and mount it on the hosts, now and after every
boot. No host, service or target may use the volume. It is never formatted.

With --lv, the command adopts a logical volume of a shared volume group, and VOLUME
is only the name of the filesystem. Unmount it on all hosts first, and remove its
line from /etc/fstab.

A filesystem whose lock table is not CLUSTER:VOLUME gets that table and a new
UUID, so that it cannot be mistaken for its original. Dirty journals are
replayed, each host gets a journal, and the filesystem grows to fill the volume.
If journals must be added while one is dirty, the command first runs fsck-gfs -y.
It is safe to repeat the command after an interruption.`
	c.Example = "  clusteradm volume clone shared copy\n  clusteradm fs adopt copy --mount /srv/copy\n" +
		"  clusteradm fs adopt data --lv vg0/data --mount /srv/data"
	f := c.Flags()
	f.StringVar(&q.LogicalVolume, "lv", "", "adopt this logical volume, GROUP/VOLUME, of a shared volume group")
	f.StringVar(&q.Mount, "mount", "", "mount the filesystem on this directory, which must be empty or missing")
	f.StringSliceVar(&q.Hosts, "hosts", nil, "mount the filesystem on these nodes (default: all nodes with the host role)")
	f.StringVar(&q.Options, "options", "noatime", "mount options, such as noatime,acl,quota=on")
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	return a.withLongTimeout(c)
}

// cancelAdoption removes a filesystem whose volume has turned out not to contain GFS2, and returns the
// error for the user.
func (a *app) cancelAdoption(ctx context.Context, f api.ManagedFilesystem) error {
	why, next := "", advice.Run("volume show %s", f.Volume)
	if f.LogicalVolume != "" {
		next = advice.Shell("lvs %s", f.LogicalVolume)
	}
	for _, h := range f.Hosts {
		if h.Error != nil && h.Error.Reason == api.ReasonMismatch {
			why = h.Error.Message
		}
	}
	if _, err := a.removeFS(ctx, f.Name, api.FilesystemRetire{KeepVolume: true}); err != nil {
		next = advice.Run("fs remove %s --keep-volume", f.Name)
	}
	return api.Errorf(api.CodeRefused, next, "fs adopt: %s; the volume is unchanged", why)
}
