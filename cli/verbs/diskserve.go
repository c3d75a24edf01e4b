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
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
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
	c := a.verb("serve VOLUME|URL", "Export a volume as an NBD socket or a file, without the kernel's iSCSI initiator", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if o.Socket == "" && o.File == "" {
			return usagef(advice.Run("disk serve %s --nbd SOCKET", args[0]), "disk serve: --nbd or --file is required")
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
		h.configureExport(&o)
		return a.serveDisk(ctx, c.Context(), &o, h)
	}
	c.Long = `Export a volume to applications on this host until Ctrl-C or SIGTERM. The volume
appears as an NBD export on a Unix socket (for QEMU, qemu-img and nbd-client) or
as a file, and only your user can open it. The command uses a built-in iSCSI
initiator with all portals, so it needs neither root nor kernel support for
iSCSI or device-mapper. --file requires FUSE. I/O blocks while no node serves
the volume.

As with "disk attach", no other host can attach the volume at the same time,
unless you use --shared or the volume contains GFS2. If the volume is detached
from this host by force, applications get I/O errors and the command fails.

When the export is ready, the command prints its details and notifies systemd
(Type=notify). Before it exits, it flushes all writes and detaches the volume.

On a host that is not a cluster node, pass the file from "clusteradm host token
create" with --token.

To export a LUN of any iSCSI target, specify its URL with the portals of all
nodes: iscsi://192.0.2.1,192.0.2.2/IQN/LUN. In this case, nothing prevents other
hosts from using the LUN at the same time.`
	c.Example = `  clusteradm disk serve v1 --nbd /tmp/v1.sock
  qemu-img info 'nbd+unix:///v1?socket=/tmp/v1.sock'`
	f := c.Flags()
	f.StringVar(&o.Socket, "nbd", "", "export the volume over NBD on this Unix socket")
	f.StringVar(&o.File, "file", "", "export the volume as a file at this path")
	f.BoolVar(&o.ReadOnly, "read-only", false, "export the volume read-only")
	f.BoolVar(&shared, "shared", false, "allow other hosts to attach the volume at the same time")
	f.StringVar(&token, "token", "", "authenticate with this file from \"host token create\", on a host that is not a node")
	c.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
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
		return api.Errorf(api.CodeDenied, advice.Run("acl add %s %s", o.Disk.Paths[0].IQN, o.Disk.Session.InitiatorName),
			"disk serve: %v", err)
	case errors.Is(err, export.ErrTaken), errors.Is(err, fusefile.ErrTaken):
		return api.Errorf(api.CodeConflict, "", "disk serve: %v", err)
	}
	return fmt.Errorf("disk serve: %w", err)
}

// nbdURI returns the URI of an NBD export on a Unix socket.
func nbdURI(name, socket string) string {
	return "nbd+unix:///" + url.PathEscape(name) + "?socket=" +
		strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(socket))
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
		err = serveError(o, err)
		if h != nil {
			err = h.detach(life, err)
		}
		return err
	}
	if h != nil {
		err = h.shareIfClustered(ctx, x)
	}
	i := x.Info()
	d := ServedDisk{Disk: o.Name, Size: i.Size, BlockSize: i.BlockSize,
		ReadOnly: o.ReadOnly || i.Caps.ReadOnly, File: o.File}
	if o.Socket != "" {
		d.NBD = nbdURI(o.Name, o.Socket)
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
	over := a.printIfSlow(hurry, fmt.Sprintf("disk serve: waiting up to %v for applications to close %s and for a node to "+
		"flush it; a second Ctrl-C or SIGTERM stops waiting, but unflushed writes may be lost",
		export.LeaveTime+export.FlushTime, o.Name))
	err = errors.Join(err, x.Close(hurry))
	if over(); err == nil && ended {
		fmt.Fprintf(a.Err, "%s was unmounted\n", o.File)
	}
	if h != nil {
		over = a.printIfSlow(hurry, fmt.Sprintf("disk serve: waiting up to %v for the cluster to detach %s; "+
			"a second Ctrl-C or SIGTERM stops waiting", detachTimeout, o.Name))
		err = h.detachInterruptibly(hurry, err)
		over()
	}
	if err != nil {
		return exitStatus(a.report(fmt.Errorf("disk serve: %w", err))) // report the error even after a signal
	}
	return nil
}

// printIfSlow prints text, which describes what is being waited for, unless over is called or ctx
// is done within a second.
func (a *app) printIfSlow(ctx context.Context, text string) (over func()) {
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
