package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/diskimage"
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
	// piped is set if the image comes from the standard input or another pipe.
	piped bool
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
an image that has a backing file, and other containers such as VMDK or VHD.
--timeout limits each request, not the whole import.

If FILE is - or a pipe, the image must be raw, and --size must be its exact size.`
	c.Example = "  clusteradm volume import web debian.qcow2 --size 20GiB --replicas 2\n" +
		"  zstd -dc db.raw.zst | clusteradm volume import db - --size 10GiB"
	f := c.Flags()
	f.Var(&m.image, "format", "format of the image: raw or qcow2 (default: detected)")
	f.Var((*sizeFlag)(&q.Size), "size", "size of the volume (default: the size of the disk in the image)")
	f.IntVar(&q.BlockSize, "block-size", 0, "logical block size in bytes: 512 or 4096 (default: that of the disk, or else 512)")
	f.IntVar(&q.Replicas, "replicas", 0, replicasHelp)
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
	q := &m.volume
	info, err := os.Stat(m.file) // opening the image reports an error
	m.piped = m.file == "-" || err == nil && info.Mode().Type() == fs.ModeNamedPipe
	if m.piped && q.Size == 0 {
		return usagef("pass the exact size of the raw image with --size, or save the image in a file first",
			"volume import: an image from a pipe needs --size, because only the size shows that it is complete")
	}
	if c.Flags().Changed("block-size") {
		if err := checkBlockSize("volume import", q.BlockSize); err != nil {
			return err
		}
	}
	labels, err := parseLabels(c, m.labels)
	q.Labels = &labels
	return cmp.Or(err, needsUnit("volume import", q.Size), checkReplicas(c, q.Replicas, q.MinReplicas),
		refuseEmptyFlags(c, "tenant", "node"))
}

func (m *volumeImport) run(ctx context.Context) error {
	source := m.In
	if m.piped && m.file != "-" {
		pipe, err := os.Open(m.file)
		if err != nil {
			return fileError("volume import", err)
		}
		defer pipe.Close()
		source = pipe
	}
	open := func() (*diskimage.Image, error) { return diskimage.Open(m.file, m.image.Format) }
	if m.piped {
		open = func() (*diskimage.Image, error) {
			return diskimage.OpenStream(ctx, source, m.volume.Size, m.image.Format)
		}
	}
	image, err := open()
	if err != nil {
		return m.explain(err)
	}
	defer image.Close()
	if m.volume.Size = cmp.Or(m.volume.Size, image.Size); m.volume.Size < image.Size {
		return usagef("omit --size", "volume import: --size is %d bytes, but the disk in %s has %d bytes",
			m.volume.Size, m.file, image.Size)
	}
	warnings := append(image.Warnings, m.chooseBlockSize(image.SectorSize)...)
	for _, warning := range warnings {
		m.warn(warning)
	}
	v, err := m.send(ctx, image)
	if err != nil {
		return err
	}
	if v.Warning != "" {
		warnings = append(warnings, v.Warning)
	}
	v.Warning = strings.Join(warnings, "; ") // for JSON and YAML
	return printOne(m.app, v, volumeView(v))
}

// chooseBlockSize gives the volume the sector size of the disk, which is 0 if it is unknown, unless the user has chosen
// a size. It returns a warning unless the result is what the user would expect.
func (m *volumeImport) chooseBlockSize(sector int) (warnings []string) {
	chosen := m.volume.BlockSize
	m.volume.BlockSize = cmp.Or(chosen, 512)
	switch {
	case sector == 0 || sector == m.volume.BlockSize:
		return nil
	case chosen == 0 && sector == 4096:
		m.volume.BlockSize = sector
		return []string{"the disk has sectors of 4096 bytes, so the volume gets that block size"}
	}
	return []string{fmt.Sprintf("the disk has sectors of %d bytes, but the volume gets blocks of %d bytes, "+
		"so hosts may not find its partitions or its filesystem", sector, m.volume.BlockSize)}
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
	name := either(m.file == "-", "from the standard input", m.file)
	if next := m.remedy(err); next != "" {
		return api.Errorf(api.CodeRefused, next, "import %s: %v", name, err)
	}
	return fileError("volume import", err)
}

// remedy returns the next step after an error about the image, or "" if it is another error.
func (m *volumeImport) remedy(err error) string {
	file := m.file
	if !filepath.IsAbs(file) && (strings.HasPrefix(file, "-") || strings.Contains(file, ":")) {
		file = "./" + file // qemu-img would take the name for an option or a protocol
	}
	// Without -f, qemu-img takes some containers for raw images.
	convert := func(driver, file string) string {
		return advice.Shell("qemu-img convert -f %s -O qcow2 %s NEW.qcow2", driver, file)
	}
	container, isContainer := errors.AsType[*diskimage.ContainerError](err)
	switch {
	case m.piped && !isContainer && (errors.Is(err, diskimage.ErrTruncated) || errors.Is(err, diskimage.ErrFormat)):
		return "pipe a complete raw image and pass its exact size with --size, or save the image in a file first"
	case errors.Is(err, diskimage.ErrFormat):
		return "unpack the file if it is compressed or an archive; otherwise state its format with --format"
	case m.piped && isContainer:
		return "save the image in a file, and import that file to learn how to convert it"
	case isContainer && container.Name == diskimage.VMDKSnapshot:
		descriptor := strings.NewReplacer("-sesparse.vmdk", ".vmdk", "-delta.vmdk", ".vmdk").Replace(file)
		return "this file has only the changes since a snapshot; put it next to its descriptor and all parent disks, and run " +
			convert(container.Driver, descriptor)
	case isContainer && container.Name == diskimage.VMA:
		return "on a Proxmox host, run " + advice.Shell("vma extract %s DIRECTORY", file) + ", and import the raw images in that directory"
	case isContainer && container.Driver == "":
		return "restore the disk to a raw image with the program that has written the file"
	case isContainer:
		return "if you trust the image, run " + convert(container.Driver, file)
	case errors.Is(err, diskimage.ErrUnsupported):
		return "if you trust the image, run " + convert("qcow2", file)
	case errors.Is(err, diskimage.ErrDamaged):
		return "copy the image again, or examine it with " + advice.Shell("qemu-img check %s", file)
	case errors.Is(err, diskimage.ErrTruncated):
		return "copy the image again, and compare its checksum with that of the original"
	case errors.Is(err, diskimage.ErrInUse):
		return "stop the virtual machine or the process that uses the image"
	}
	return ""
}

func (a *app) volumeAcceptCmd() *cobra.Command {
	c := a.verb("accept NAME", "Let hosts use a volume whose import or restore was interrupted",
		func(ctx context.Context, args []string) error {
			if err := a.confirm(ctx, "let hosts use volume "+args[0]+", although it may be incomplete"); err != nil {
				return err
			}
			done, err := call(ctx, a, api.RouteAcceptVolume, api.ByName{Name: args[0]})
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
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	return c
}
