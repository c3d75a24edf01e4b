package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/internal/diskimage"
)

func init() {
	subcommand("volume", (*app).volumeImportCmd)
	subcommand("volume", (*app).volumeAcceptCmd)
}

// volumeImport is one invocation of volume import.
type volumeImport struct {
	*app
	file   string
	image  imageFormatFlag
	volume api.VolumeCreate
	labels []string
}

func (a *app) volumeImportCmd() *cobra.Command {
	m := &volumeImport{app: a}
	q := &m.volume
	c := a.verb("import NAME FILE", "Create a volume from a raw or qcow2 image", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		q.Name, q.RequestID, m.file = args[0], uuid.NewString(), args[1]
		if err := m.check(c); err != nil {
			return err
		}
		return m.run(c.Context())
	}
	c.Long = `Create a volume from a raw or qcow2 image, or from a block device, on this
machine. Hosts cannot use the volume until it is complete. If the import fails
or you interrupt it, the command erases the volume.

The command refuses an image that is damaged, truncated, encrypted or in use,
and an image that has a backing file. --timeout limits each request, not the
whole import.`
	c.Example = "  clusteradm volume import web debian.qcow2 --size 20GiB --replicas 2"
	f := c.Flags()
	f.Var(&m.image, "format", "format of the image: raw or qcow2 (default: detected)")
	f.Var((*sizeFlag)(&q.Size), "size", "size of the volume (default: the size of the disk in the image)")
	f.IntVar(&q.BlockSize, "block-size", 512, "logical block size in bytes: 512 or 4096")
	f.IntVar(&q.Replicas, "replicas", 1, "number of replicas, each on a different node: 1 to 3")
	f.IntVar(&q.MinReplicas, "min-replicas", 0, minReplicasHelp)
	f.StringVar(&q.Tenant, "tenant", "", "create the volume for this tenant; its name must be TENANT.NAME")
	f.StringArrayVar(&m.labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	f.StringVar(&q.Node, "node", "", "place the replicas on these nodes, comma-separated (default: automatic)")
	f.BoolVar(&q.Integrity, "integrity", false, "store a checksum for every 4 KiB and verify it on each read")
	f.BoolVar(&q.Encrypted, "encrypt", false, "encrypt the volume and its snapshots at rest")
	identityFlags(c, &q.WWID, &q.Serial)
	a.completeNodes(c, "node")
	c.ValidArgsFunction = nil // completes files
	return c
}

func (m *volumeImport) check(c *cobra.Command) error {
	if m.file == "-" {
		return usagef("save the image in a file first", "volume import: cannot validate an image on the standard input")
	}
	q := &m.volume
	labels, err := parseLabels(c, m.labels)
	q.Labels = &labels
	return cmp.Or(err, needsUnit("volume import", q.Size), checkBlockSize("volume import", q.BlockSize),
		checkReplicas(c, &q.Replicas, q.MinReplicas, false), refuseEmptyFlags(c, "tenant", "node"))
}

func (m *volumeImport) run(ctx context.Context) error {
	image, err := diskimage.Open(m.file, m.image.Format)
	if err != nil {
		return m.explain(err)
	}
	defer image.Close()
	if m.volume.Size = cmp.Or(m.volume.Size, image.Size); m.volume.Size < image.Size {
		return usagef("omit --size", "volume import: --size is %d bytes, but the disk in %s has %d bytes",
			m.volume.Size, m.file, image.Size)
	}
	for _, warning := range image.Warnings {
		m.warn(warning)
	}
	v, err := m.send(ctx, image)
	if err != nil {
		return err
	}
	return printOne(m.app, v, volumeView(v))
}

// send creates and fills the volume.
func (m *volumeImport) send(ctx context.Context, image *diskimage.Image) (v api.Volume, err error) {
	client, err := m.transferClient()
	if err != nil {
		return v, err
	}
	load, err := client.BeginImport(ctx, api.ImportCreate{Volume: m.volume, File: filepath.Base(m.file)})
	if err != nil {
		return v, err
	}
	m.warn(load.Volume.Warning)
	bar := m.progress()
	load.OnPause = func() {
		m.warn("the import is paused, because the disk of " + load.Volume.Primary +
			" is nearly full; free some space (see clusteradm capacity), or press Ctrl-C to erase the volume")
	}
	if err = load.Fill(ctx, image, bar.throttled("importing "+m.volume.Name, image.Size)); err == nil {
		v, err = load.Finish(ctx)
	}
	if bar.clear(); err == nil {
		return v, nil
	}
	if left := load.Abort(ctx); left != nil && api.AsError(left).Code != api.CodeNotFound {
		m.warn(fmt.Sprintf("volume %s was not erased, so check it with clusteradm task list: %s", m.volume.Name,
			api.AsError(left).Message))
	}
	return v, m.explain(err)
}

// explain adds a code and the next step to an error about the image.
func (m *volumeImport) explain(err error) error {
	if _, fromCluster := errors.AsType[*api.Error](err); fromCluster {
		return err
	}
	for reason, next := range map[error]string{
		diskimage.ErrDamaged:   "copy the image again, or examine it with " + advice.Shell("qemu-img check %s", m.file),
		diskimage.ErrTruncated: "copy the image again, and compare its checksum with that of the original",
		diskimage.ErrUnsupported: "if you trust the image, run " + advice.Shell("qemu-img convert -O qcow2 %s NEW.qcow2",
			m.file),
		diskimage.ErrFormat: "unpack the file if it is compressed or an archive; otherwise state its format with --format",
		diskimage.ErrInUse:  "stop the virtual machine or the process that uses the image",
	} {
		if errors.Is(err, reason) {
			return api.Errorf(api.CodeRefused, next, "import %s: %v", m.file, err)
		}
	}
	return fileError("volume import", err)
}

func (a *app) volumeAcceptCmd() *cobra.Command {
	c := a.verb("accept NAME", "Let hosts use a volume whose import or restore was interrupted",
		func(ctx context.Context, args []string) error {
			if err := a.confirm(ctx, "let hosts use volume "+args[0]+", although it may be incomplete"); err != nil {
				return err
			}
			done, err := post[api.Done](ctx, a, volumePath(args[0], "accept"), nil)
			if err != nil {
				return err
			}
			return a.printDone(done, done.Message)
		})
	c.Long = `Let hosts use a volume whose import or restore was interrupted or abandoned.
The parts that were not written read as zeroes.

Use this command if the import or the restore had reported success, but the
cluster has lost that fact in a forced quorum or a recovery of its state.
Otherwise, delete the volume and start again.`
	c.Example = "  clusteradm volume accept web"
	c.ValidArgsFunction = complete(a, api.PathVolumes, func(v api.Volume) string { return v.Name })
	return c
}
