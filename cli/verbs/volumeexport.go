package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os/signal"
	"strings"
	"syscall"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/transfer"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/volume/diskimage"
)

func init() { subcommand("volume", (*app).volumeExportCmd) }

// ExportedImage is the document that volume export prints.
type ExportedImage struct {
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot,omitempty"` // empty if it was temporary
	File     string `json:"file"`
	Format   string `json:"format"`
	Size     int64  `json:"size"` // of the disk, in bytes
}

func exportedImageView() view[ExportedImage] {
	type x = ExportedImage
	return view[x]{kind: "ExportedImage", name: func(e x) string { return e.File }, cols: []col[x]{
		{head: "VOLUME", cell: func(e x) string { return e.Volume }},
		{head: "SNAPSHOT", cell: func(e x) string { return cmp.Or(e.Snapshot, "(temporary)") }},
		{head: "FILE", cell: func(e x) string { return e.File }},
		{head: "FORMAT", cell: func(e x) string { return e.Format }},
		{head: "SIZE", cell: func(e x) string { return size.Format(e.Size) }},
	}}
}

// imageFormatFlag is a pflag.Value for the format of an image.
type imageFormatFlag struct{ diskimage.Format }

func (f *imageFormatFlag) String() string { return string(f.Format) }
func (*imageFormatFlag) Type() string     { return "FORMAT" }

func (f *imageFormatFlag) Set(v string) error {
	if f.Format = diskimage.Format(v); f.Format != diskimage.Raw && f.Format != diskimage.Qcow2 {
		return errors.New("must be raw or qcow2")
	}
	return nil
}

// volumeExport is one invocation of volume export.
type volumeExport struct {
	*app
	source, file    string
	image           imageFormatFlag
	compress, force bool
}

func (a *app) volumeExportCmd() *cobra.Command {
	x := &volumeExport{app: a}
	c := a.verb("export VOLUME[@SNAPSHOT] FILE", "Write a volume or a snapshot to a raw or qcow2 image", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		x.source, x.file = args[0], args[1]
		if err := x.check(); err != nil {
			return err
		}
		if x.file == "-" {
			return x.stream(c.Context())
		}
		return x.save(c.Context())
	}
	c.Long = `Write a volume or a snapshot to a sparse raw or qcow2 image on this machine.
Without @SNAPSHOT, the command takes a temporary snapshot, so hosts can keep
using the volume. FILE appears only when it is complete. If FILE is "-", the
command writes a raw image to the standard output.

--timeout limits each request, not the whole export.`
	c.Example = `  clusteradm volume export v1 v1.qcow2
  clusteradm volume export v1@monday v1.raw`
	f := c.Flags()
	f.Var(&x.image, "format", "format of the image: raw or qcow2 (default: qcow2 if FILE ends in .qcow2, otherwise raw)")
	f.BoolVar(&x.compress, "compress", false, "compress the clusters of a qcow2 image")
	f.BoolVar(&x.force, "force", false, "replace FILE if it exists")
	c.ValidArgsFunction = func(c *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return a.completeSnapshot(c, args, prefix)
	}
	return c
}

func (x *volumeExport) check() error {
	x.image.Format = cmp.Or(x.image.Format, diskimage.FormatOfName(x.file), diskimage.Raw)
	switch raw := x.image.Format == diskimage.Raw; {
	case x.file == "-" && (!raw || x.compress):
		return usagef("", "volume export: only an uncompressed raw image can be written to the standard output")
	case x.file == "-" && isTerminal(x.Out):
		return usagef("redirect the output, or name a file", "volume export: the standard output is a terminal")
	case x.compress && raw:
		return usagef("add --format qcow2", "volume export: a raw image cannot be compressed")
	}
	return nil
}

func (x *volumeExport) save(ctx context.Context) error {
	out, err := diskimage.Create(x.file, x.force)
	if errors.Is(err, fs.ErrExist) {
		return api.Errorf(api.CodeExists, "choose another name, or add --force", "volume export: %v", err)
	} else if err != nil {
		return fileError("volume export", err)
	}
	defer out.Discard()
	return x.withExport(ctx, x.source, "", func(s *transfer.Snapshot) (err error) {
		w := diskimage.NewRawWriter(out.File, s.Size)
		if x.image.Format == diskimage.Qcow2 {
			w, err = diskimage.NewQcow2Writer(out, s.Size, x.compress)
		}
		if err == nil {
			err = x.copy(ctx, s, w)
		}
		if err == nil {
			err = out.Commit()
		}
		if err != nil {
			return fmt.Errorf("volume export: %w", err)
		}
		doc := ExportedImage{Volume: s.Volume, File: x.file, Format: x.image.String(), Size: s.Size}
		if !s.Temporary {
			doc.Snapshot = s.Snapshot
		}
		return printOne(x.app, doc, exportedImageView())
	})
}

func (x *volumeExport) stream(ctx context.Context) error {
	signal.Ignore(syscall.SIGPIPE) // a closed pipe must not leave the temporary snapshot behind
	return x.withExport(ctx, x.source, "", func(s *transfer.Snapshot) error {
		return x.copy(ctx, s, diskimage.NewStreamWriter(interruptibleWriter{ctx, x.Out}, s.Size))
	})
}

// interruptibleWriter fails once its context has ended.
type interruptibleWriter struct {
	ctx context.Context
	out io.Writer
}

func (w interruptibleWriter) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return w.out.Write(p)
}

func (x *volumeExport) copy(ctx context.Context, s *transfer.Snapshot, w diskimage.Writer) error {
	if s.Encrypted {
		x.warn("volume " + s.Volume + " is encrypted, but its image is not")
	}
	bar := x.progress()
	defer bar.clear()
	return s.CopyTo(ctx, w, bar.throttled("exporting "+x.source, s.Size))
}

func (a *app) transferClient() (transfer.Client, error) {
	c, err := a.client()
	return transfer.Client{API: c, Timeout: a.timeout}, err
}

// withExport calls use with the snapshot that source names as VOLUME@SNAPSHOT, or with a temporary
// snapshot if source names a volume.
func (a *app) withExport(ctx context.Context, source, since string, use func(*transfer.Snapshot) error) error {
	volume, snapshot, named := strings.Cut(source, "@")
	if volume == "" || named && snapshot == "" {
		return usagef("clusteradm snapshot list", "invalid source %q: must be VOLUME or VOLUME@SNAPSHOT", source)
	}
	client, err := a.transferClient()
	if err != nil {
		return err
	}
	s, err := client.Open(ctx, api.ExportCreate{Volume: volume, Snapshot: snapshot,
		Since: strings.TrimPrefix(since, volume+"@"), RequestID: uuid.NewString()})
	if err != nil {
		return err
	}
	if err = use(s); err == nil {
		s.ReportSuccess(ctx)
	}
	if unended := s.Close(); unended != nil && s.Temporary {
		a.warn(fmt.Sprintf("the cluster removes the temporary snapshot %s@%s in a few minutes, because this command could not: %v",
			s.Volume, s.Snapshot, unended))
	}
	return err
}
