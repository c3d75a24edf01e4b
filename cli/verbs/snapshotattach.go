package verbs

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const viewNameHelp = "name of the read-only volume (default: VOLUME-at-NAME)"

// viewName returns the default name of a snapshot's view. It has no dot, which would refer to a tenant.
func viewName(volume, snapshot string) string {
	return strings.ReplaceAll(volume+"-at-"+snapshot, ".", "-")
}

// viewMountOptions has the options with which a filesystem can be mounted from a write-protected
// disk although its journal is not empty, and although its original is mounted too.
var viewMountOptions = map[string]string{"ext3": "noload", "ext4": "noload", "xfs": "norecovery,nouuid"}

func (a *app) snapshotAttachCmd() (c *cobra.Command) {
	var name, dir string
	c = a.snapshotVerb("attach VOLUME NAME", "Attach a snapshot to this node as a read-only disk",
		func(ctx context.Context, args []string) error {
			source, err := snapshotSource(args)
			if err := cmp.Or(err, refuseEmptyFlags(c, "as", "mount")); err != nil {
				return err
			}
			source.ReadOnly = true
			return a.attachSnapshot(ctx, source, cmp.Or(name, viewName(args[0], args[1])), dir)
		})
	c.Long = `Create a write-protected volume that presents the snapshot, and attach it to this
node like "clusteradm disk attach". No data is copied. The snapshot is kept
until you run "clusteradm snapshot detach".

--mount cannot replay the filesystem's journal. Unless the snapshot is marked as
consistent, ext4 and XFS may miss the latest changes, and GFS2 may be refused.
To replay the journal, use a clone. GFS2 is mounted without cluster locks, even
on a node that has the original mounted. For a host that is not a node, run
"clusteradm snapshot clone --read-only", and attach or export that volume.`
	c.Example = "  clusteradm snapshot attach files monday --mount /mnt/monday"
	c.Flags().StringVar(&dir, "mount", "", "mount the snapshot's filesystem on this directory")
	c.Flags().StringVar(&name, "as", "", viewNameHelp)
	return a.withLongTimeout(c)
}

// attachSnapshot creates a view and attaches it. After a failure, it removes a view that it has created.
func (a *app) attachSnapshot(ctx context.Context, source api.VolumeSource, name, dir string) error {
	cluster, err := a.cluster("")
	if err != nil {
		return err
	}
	q := api.VolumeCreate{Name: name, Source: &source, RequestID: uuid.NewString(), MinReplicas: 1}
	v, err := a.createClone(ctx, q)
	if q.IfNotExists = err != nil && api.AsError(err).Code == api.CodeExists; q.IfNotExists {
		v, err = a.createClone(ctx, q)
	}
	if err != nil {
		return err
	}
	d, err := a.attachView(ctx, cluster, &v, dir)
	if err == nil {
		return a.printAttached(d)
	}
	if !q.IfNotExists {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), defaultTimeout)
		defer cancel()
		if left := a.removeView(ctx, cluster, &v, false); left != nil {
			a.warn("volume " + name + " remains, so run clusteradm snapshot detach: " + api.AsError(left).Message)
		}
	}
	return err
}

// attachView attaches a view, and then mounts it with the options for its filesystem.
func (a *app) attachView(ctx context.Context, cluster hostdisk.Cluster, v *api.Volume, dir string) (hostdisk.Disk, error) {
	w := hostdisk.Wish{Volume: v.Name, ReadOnly: true, View: true, Boot: true}
	d, err := a.host().Attach(ctx, cluster, w)
	if err == nil && d.Filesystem == "LVM2_member" {
		err = a.refuseDuplicatePV(v.Clone.Volume)
	}
	switch {
	case err != nil || dir == "":
		return d, err
	case slices.Contains([]string{"", "LVM2_member", "crypto_LUKS", "swap"}, d.Filesystem),
		strings.Contains(d.Filesystem, " "): // such as "a partition table"
		return d, api.Errorf(api.CodeRefused, "repeat the command without --mount, and see clones.md in the manual",
			"the snapshot has no filesystem that --mount supports")
	}
	w.Mount, w.Options = dir, viewMountOptions[d.Filesystem]
	if d.Filesystem == "gfs2" {
		if w.Options, err = gfs2ViewOptions(v, d.Device); err != nil {
			return d, err
		}
	}
	return a.host().Attach(ctx, cluster, w)
}

// refuseDuplicatePV returns an error if this host has attached origin, whose snapshot is a physical volume.
func (a *app) refuseDuplicatePV(origin string) error {
	if has, err := a.host().Has(origin); err != nil || !has {
		return err
	}
	return api.Errorf(api.CodeRefused, "attach the snapshot on a node that does not use "+origin,
		"volume %s is a physical volume of LVM on this node, and lvm2 would activate no logical volume of its group "+
			"while it sees the snapshot as a duplicate", origin)
}

// gfs2ViewOptions returns the mount options for GFS2 on the view v. The view must not join the
// lockspace of its original. It also needs its own lock table, which names its directory in sysfs.
func gfs2ViewOptions(v *api.Volume, device string) (string, error) {
	dirty, err := hostdisk.DirtyGFS2(device)
	if dirty {
		err = api.Errorf(api.CodeRefused, advice.Run("snapshot clone %s %s NEW", v.Clone.Volume, v.Clone.Snapshot)+
			", and then clusteradm fs adopt NEW --mount DIRECTORY",
			"cannot mount snapshot %s: its GFS2 filesystem was not frozen, and the kernel cannot replay journals on a "+
				"write-protected disk", v.Clone.Source())
	}
	return "lockproto=lock_nolock,locktable=view-" + v.UUID, err
}

// removeView detaches a view from this host if it is attached, and deletes it.
func (a *app) removeView(ctx context.Context, cluster hostdisk.Cluster, v *api.Volume, force bool) error {
	// If the host's records are unreadable, the cluster still refuses to delete an attached volume.
	if has, err := a.host().Has(v.Name); err == nil && has {
		if err := a.host().Detach(ctx, cluster, v.Name, force); err != nil {
			return err
		}
	}
	_, err := call(ctx, a, api.RouteDeleteVolume, api.VolumeDelete{Name: v.UUID})
	return err
}

func (a *app) snapshotDetachCmd() (c *cobra.Command) {
	var name string
	var force bool
	c = a.snapshotVerb("detach VOLUME NAME", "Detach a snapshot from this node", func(ctx context.Context, args []string) error {
		cluster, err := a.cluster("")
		if err := cmp.Or(refuseEmptyFlags(c, "as"), err); err != nil {
			return err
		}
		v, err := call(ctx, a, api.RouteGetVolume, api.ByName{Name: cmp.Or(name, viewName(args[0], args[1]))})
		if err != nil {
			return err
		}
		if s := v.Clone; s == nil || s.State != api.CloneView || args[0] != s.Volume && args[0] != s.VolumeUUID ||
			args[1] != s.Snapshot && args[1] != s.SnapshotID {
			return api.Errorf(api.CodeRefused, advice.Run("volume show %s", v.Name),
				"volume %s is not a read-only view of %s@%s", v.Name, args[0], args[1])
		}
		if err := a.removeView(ctx, cluster, &v, force); err != nil {
			return err
		}
		return a.printDone(api.Done{Message: "snapshot " + v.Clone.Source() + " is detached"}, "")
	})
	c.Long = `Unmount and detach a snapshot, and delete the read-only volume that "clusteradm
snapshot attach" created. The snapshot itself is kept.`
	c.Flags().StringVar(&name, "as", "", viewNameHelp)
	c.Flags().BoolVar(&force, "force", false, "detach the disk even if it is in use or has no path left")
	return a.withLongTimeout(c)
}
