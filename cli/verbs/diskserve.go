package verbs

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/gfs"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/export"
	"github.com/blockhouse-san/blockhouse/export/fusefile"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// ServedDisk is the document that disk serve prints once applications can use the disk.
type ServedDisk struct {
	Disk      string `json:"disk" yaml:"disk"`             // volume, or IQN/LUN
	Size      int64  `json:"size" yaml:"size"`             // bytes
	BlockSize int    `json:"block_size" yaml:"block_size"` // bytes
	ReadOnly  bool   `json:"read_only" yaml:"read_only"`
	NBD       string `json:"nbd,omitempty" yaml:"nbd,omitempty"`   // URI
	File      string `json:"file,omitempty" yaml:"file,omitempty"` // path
}

func servedView() view[ServedDisk] {
	return view[ServedDisk]{
		kind: "ServedDisk",
		name: func(d ServedDisk) string { return d.Disk },
		cols: []col[ServedDisk]{
			{head: "DISK", cell: func(d ServedDisk) string { return d.Disk }},
			{head: "SIZE", cell: func(d ServedDisk) string { return size.Format(d.Size) + ", " + readOnly(d.ReadOnly) }},
			{head: "NBD", cell: func(d ServedDisk) string { return dash(d.NBD) }},
			{head: "FILE", cell: func(d ServedDisk) string { return dash(d.File) }},
		},
	}
}

func (a *app) diskServeCmd() *cobra.Command {
	var (
		o      export.Options
		shared bool
		token  string
	)
	c := a.verb("serve VOLUME|URL", "offer a volume as an NBD socket or a file, without iSCSI in the kernel", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if o.Socket == "" && o.File == "" {
			return usagef(c.CommandPath()+" "+args[0]+" --nbd SOCKET", "disk serve: --nbd or --file is missing")
		}
		var err error
		for _, p := range []*string{&o.Socket, &o.File} {
			if *p != "" {
				if *p, err = filepath.Abs(*p); err != nil {
					return fmt.Errorf("disk serve: %w", err)
				}
			}
		}
		if o.Logger, err = logging.New("info", "console"); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		if strings.HasPrefix(args[0], "iscsi://") {
			if o.Disk, err = gfs.Disk(args[0]); err != nil {
				return api.Errorf(api.CodeUsage, "clusteradm lun list", "disk serve: %v", err)
			}
			o.Disk.NoPathTimeout = -1
			o.Name = fmt.Sprintf("%s/%d", o.Disk.Paths[0].IQN, o.Disk.Paths[0].LUN)
			return a.serveDisk(ctx, c.Context(), &o, nil)
		}

		cl, err := a.hostClient(token)
		if err != nil {
			return err
		}
		h, err := holdDisk(ctx, cl, args[0], shared)
		if err != nil {
			return err
		}
		h.offer(&o)
		return a.serveDisk(ctx, c.Context(), &o, h)
	}
	c.Long = `Offer a volume to programs of this host until ^C or SIGTERM, over our own initiator and all portals:
as an NBD export on a unix socket for QEMU, qemu-img and nbd-client, or as a file. It needs neither root nor iSCSI
or device-mapper in the kernel; the file needs FUSE. Only you can open them. While no node serves the volume,
I/O waits.

No other host has the volume meanwhile, as with disk attach; --shared and gfs2 are the exceptions. If it is taken
from this host, programs get errors and the command ends with one.

When it can be used, it is told on standard output, and to systemd (Type=notify). At the end everything that was
written is made durable, and the volume is given back.

A host that is no node gives the file of clusteradm host token create with --token. For a LUN of any target give
its URL, with the portals of all nodes: iscsi://192.0.2.1,192.0.2.2/IQN/LUN. Nobody keeps others from that one.`
	c.Example = `  clusteradm disk serve v1 --nbd /tmp/v1.sock
  qemu-img info 'nbd+unix:///v1?socket=/tmp/v1.sock'`
	f := c.Flags()
	f.StringVar(&o.Socket, "nbd", "", "unix socket for NBD clients")
	f.StringVar(&o.File, "file", "", "path at which the volume is a file")
	f.BoolVar(&o.ReadOnly, "read-only", false, "nobody may write")
	f.BoolVar(&shared, "shared", false, "other hosts may have it, too")
	f.StringVar(&token, "token", "", "file of clusteradm host token create, on a host that is no node")
	c.ValidArgsFunction = complete(a, api.PathVolumes, func(v api.Volume) string { return v.Name })
	return c
}

// serveError adds an error code and a hint to the error of a disk that could not be exported.
func serveError(o *export.Options, err error) error {
	var refused *iscsi.LoginError
	switch {
	case errors.As(err, &refused) && refused.Status == iscsi.StatusAuthFailure:
		return api.Errorf(api.CodeDenied, gfs.EnvSecretFile+"=FILE clusteradm disk serve iscsi://ACCOUNT@HOST/IQN/LUN",
			"disk serve: %v", err)
	case errors.As(err, &refused) && refused.Status.Class() == 2 && o.Look == nil:
		return api.Errorf(api.CodeDenied, fmt.Sprintf("clusteradm acl add %s %s", o.Disk.Paths[0].IQN,
			o.Disk.Session.InitiatorName), "disk serve: %v", err)
	case errors.Is(err, export.ErrTaken), errors.Is(err, fusefile.ErrTaken):
		return api.Errorf(api.CodeConflict, "", "disk serve: %v", err)
	}
	return fmt.Errorf("disk serve: %w", err)
}

// refusedLogin reports whether err means that a target refused this host's login.
func refusedLogin(err error) bool {
	var refused *iscsi.LoginError
	return errors.As(err, &refused) && refused.Status.Class() == 2
}

// serveDisk exports the disk, reports that it is ready, and stops the export when life is done. ctx
// applies only to the startup. h is nil if the disk was not attached through the cluster.
func (a *app) serveDisk(ctx, life context.Context, o *export.Options, h *heldDisk) error {
	x, err := export.Open(ctx, *o)
	for h != nil && refusedLogin(err) && wait(ctx, time.Second) { // a busy node may not have the new target yet
		x, err = export.Open(ctx, *o)
	}
	if err != nil {
		if err = serveError(o, err); h != nil {
			err = h.end(life, err)
		}
		return err
	}
	if h != nil {
		err = h.admitOthers(ctx, x)
	}
	i := x.Info()
	d := ServedDisk{Disk: o.Name, Size: i.Size, BlockSize: i.BlockSize,
		ReadOnly: o.ReadOnly || i.Caps.ReadOnly, File: o.File}
	if o.Socket != "" {
		d.NBD = "nbd+unix:///" + url.PathEscape(o.Name) + "?socket=" +
			strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(o.Socket))
	}
	if err == nil {
		err = printOne(a, d, servedView())
	}
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady) // fails harmlessly if systemd did not start us
	ended := false
	if err == nil {
		select {
		case <-life.Done():
		case <-x.Done():
			ended = true
		}
	}

	_, _ = daemon.SdNotify(false, daemon.SdNotifyStopping)
	hurry, stop := signal.NotifyContext(context.WithoutCancel(life), syscall.SIGINT, syscall.SIGTERM) // a second ^C
	defer stop()
	over := a.ifSlow(hurry, fmt.Sprintf("disk serve: waits up to %v for programs to leave %s, and for a node to "+
		"flush it; another ^C or SIGTERM gives up, and what was not flushed may be lost",
		export.LeaveTime+export.FlushTime, o.Name))
	err = errors.Join(err, x.Close(hurry))
	if over(); err == nil && ended {
		fmt.Fprintf(a.Err, "%s was unmounted\n", o.File)
	}
	if h != nil {
		over = a.ifSlow(hurry, fmt.Sprintf("disk serve: waits up to %v for the cluster to take %s back; "+
			"another ^C or SIGTERM gives up", backTime, o.Name))
		err = h.endOrHurry(hurry, err)
		over()
	}
	if err != nil {
		return exitStatus(a.report(fmt.Errorf("disk serve: %w", err))) // report the error even after a signal
	}
	return nil
}

// ifSlow prints text, which describes what is being waited for, unless over is called or ctx is
// done within a second.
func (a *app) ifSlow(ctx context.Context, text string) (over func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if wait(ctx, time.Second) {
			fmt.Fprintln(a.Err, clean(text))
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
