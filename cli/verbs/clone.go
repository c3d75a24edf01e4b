package verbs

import (
	"context"
	"fmt"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const cloneHelp = `

The clone can be used immediately. It has its own WWID and serial number, and
copies the data in the background. The source volume cannot be deleted until
that is complete. The clone keeps the block size, the checksums and the
encryption of its source.`

const duplicateUUIDHint = `note: filesystems and LVM volumes on %s have the same UUIDs as those on %s. On a host that has both:
  ext4: mount it by its device, or run tune2fs -U random DEVICE after e2fsck -f DEVICE
  XFS:  mount -o nouuid, or run xfs_admin -U generate DEVICE
  LVM:  run vgimportclone DEVICE before you activate the volume group
  GFS2: run %s, which gives it a new lock table and UUID
`

func (a *app) volumeCloneCmd() *cobra.Command {
	c := a.cloneVerb(a.verb, "clone SOURCE NEW", "Create a volume with the current contents of another volume",
		func(args []string) (api.VolumeSource, error) { return api.VolumeSource{Volume: args[0]}, nil })
	c.Long = `Create a volume with the current contents of another volume, which may be in
use. The contents are those that a power cut would leave, except that a managed
filesystem is frozen first.` + cloneHelp
	c.Example = "  clusteradm volume clone template vm7 --size 40G"
	return c
}

func (a *app) snapshotCloneCmd() *cobra.Command {
	c := a.cloneVerb(a.snapshotVerb, "clone VOLUME NAME NEW", "Create a volume from a snapshot", snapshotSource)
	c.Long = "Create the writable volume NEW from a snapshot." + cloneHelp
	c.Example = "  clusteradm snapshot clone db before-upgrade db-test"
	return c
}

// snapshotSource returns the source for the arguments VOLUME NAME. An empty name would select the
// volume's current contents.
func snapshotSource(args []string) (api.VolumeSource, error) {
	if args[1] == "" {
		return api.VolumeSource{}, usagef(advice.Run("snapshot list %s", args[0]), "the name of the snapshot is empty")
	}
	return api.VolumeSource{Volume: args[0], Snapshot: args[1]}, nil
}

// cloneFlags holds the flags of the commands that create a clone.
type cloneFlags struct {
	api.VolumeCreate
	labels         []string
	readOnly, wait bool
}

// cloneVerb returns a command that creates the clone that its last argument names.
func (a *app) cloneVerb(verb func(string, string, func(context.Context, []string) error) *cobra.Command,
	use, short string, sourceOf func(args []string) (api.VolumeSource, error)) *cobra.Command {
	var q cloneFlags
	var c *cobra.Command
	c = verb(use, short, func(ctx context.Context, args []string) error {
		source, err := sourceOf(args)
		if err == nil {
			err = q.check(c)
		}
		if err != nil {
			return err
		}
		source.ReadOnly = q.readOnly
		q.Name, q.Source, q.RequestID = args[len(args)-1], &source, uuid.NewString()
		v, err := a.createClone(ctx, q.VolumeCreate)
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		if err := printOne(a, v, volumeView(v)); err != nil {
			return err
		}
		if !q.readOnly && (a.format == "table" || a.format == "wide") {
			fmt.Fprintf(a.Err, duplicateUUIDHint, clean(v.Name), clean(v.Clone.Volume),
				advice.Run("fs adopt %s --mount DIRECTORY", v.Name))
		}
		if !q.wait {
			return nil
		}
		return a.runWaiter(c, v.Name, (*app).waitForClone)
	})
	q.register(c)
	a.completeNodes(c, "node")
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	return c
}

// createClone sends the request, and fails if the cluster has ignored its source.
func (a *app) createClone(ctx context.Context, q api.VolumeCreate) (api.Volume, error) {
	v, err := call(ctx, a, api.RouteCreateVolume, q)
	if err == nil && v.Clone == nil {
		err = api.Errorf(api.CodeRefused, "clusteradm upgrade status",
			"volume %s is not a clone, because this version of clusterd does not support clones", v.Name)
	}
	return v, err
}

func (q *cloneFlags) register(c *cobra.Command) {
	f := c.Flags()
	f.Var((*sizeFlag)(&q.Size), "size", "make the clone larger than its source: "+size.Help)
	f.IntVar(&q.Replicas, "replicas", 0, "number of replicas: 1 to 3 (default: as many as the source)")
	f.IntVar(&q.MinReplicas, "min-replicas", 0, minReplicasHelp)
	f.StringVar(&q.Node, "node", "", "place the replicas on these nodes, comma-separated (default: those of the source)")
	f.StringVar(&q.Tenant, "tenant", "", "create the clone for this tenant; its name must be TENANT.NAME")
	f.StringArrayVar(&q.labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	f.BoolVar(&q.Integrity, "integrity", false, "store checksums even if the source has none")
	identityFlags(c, &q.WWID, &q.Serial)
	f.BoolVar(&q.Encrypted, "encrypt", false, "encrypt the clone even if the source is not encrypted")
	f.BoolVar(&q.IfNotExists, "if-not-exists", false, "succeed if the clone exists with the same source and parameters")
	f.BoolVar(&q.readOnly, "read-only", false, "create a write-protected view that copies nothing")
	f.BoolVar(&q.wait, "wait", false, "wait until the clone is independent, and show the progress on a terminal")
}

// check validates the flags and parses the labels.
func (q *cloneFlags) check(c *cobra.Command) error {
	changed := c.Flags().Changed
	switch {
	case q.readOnly && (q.wait || q.Size != 0 || q.Integrity || q.Encrypted):
		return usagef("", "%s: --read-only copies nothing, so it cannot be used with --wait, --size, --integrity or --encrypt",
			commandName(c))
	case changed("replicas") && q.Replicas < 1, changed("min-replicas") && q.MinReplicas < 1:
		return usagef("", "%s: --replicas and --min-replicas must be at least 1", commandName(c))
	case changed("encrypt") && !q.Encrypted, changed("integrity") && !q.Integrity:
		return usagef("", "%s: a clone cannot drop the encryption or the checksums of its source", commandName(c))
	}
	if len(q.labels) > 0 {
		parsed, err := parseLabels(c, q.labels)
		if err != nil {
			return err
		}
		q.Labels = &parsed
	}
	return refuseEmptyFlags(c, "tenant", "node")
}

func isCopying(v *api.Volume) bool { return v.Clone != nil && v.Clone.State == api.CloneCopying }

// waitForClone waits until a clone is independent of its source.
func (a *app) waitForClone(ctx context.Context, name string) (string, error) {
	v, err := a.pollVolume(ctx, name, func(v *api.Volume, bar *progressBar) bool {
		switch {
		case !isCopying(v):
			return true
		case v.Clone.Why != "":
			bar.note("waiting: " + v.Clone.Why)
		default:
			bar.update("copy into "+v.Name, v.Clone.Done, v.Clone.Size)
		}
		return false
	})
	return "volume " + v.Name + " no longer depends on its source", err
}

// sourceCell formats the source of a volume for a table.
func sourceCell(v api.Volume) string {
	switch c := v.Clone; {
	case c == nil:
		return "-"
	case isCopying(&v):
		return fmt.Sprintf("%s (copying, %d %%)", c.Source(), c.Done*100/max(c.Size, 1))
	default:
		return fmt.Sprintf("%s (%s)", c.Source(), c.State)
	}
}
