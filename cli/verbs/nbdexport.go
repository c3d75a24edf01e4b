package verbs

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/cli/internal/transfer"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/export"
	"github.com/blockhouse-san/blockhouse/internal/logging"
)

func init() { subcommand("snapshot", (*app).snapshotServeCmd) }

// ServedSnapshot is the document that snapshot serve prints once clients can connect.
type ServedSnapshot struct {
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot"`
	Size     int64  `json:"size"` // bytes
	NBD      string `json:"nbd"`  // URI
	// Bitmap is the NBD metadata context with the changed blocks, if there is one.
	Bitmap string `json:"bitmap,omitempty"`
}

func servedSnapshotView() view[ServedSnapshot] {
	type s = ServedSnapshot
	return view[s]{kind: "ServedSnapshot", name: func(x s) string { return x.NBD }, cols: []col[s]{
		{head: "SNAPSHOT", cell: func(x s) string { return x.Volume + "@" + x.Snapshot }},
		{head: "SIZE", cell: func(x s) string { return size.Format(x.Size) }},
		{head: "NBD", cell: func(x s) string { return x.NBD }},
		{head: "BITMAP", cell: func(x s) string { return dash(x.Bitmap) }},
	}}
}

func (a *app) snapshotServeCmd() *cobra.Command {
	var socket, since string
	c := a.snapshotVerb("serve VOLUME NAME", "Export a snapshot and its changed blocks over NBD, read-only", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if socket == "" {
			return usagef(c.CommandPath()+" --help", "snapshot serve: --nbd is required")
		}
		if err := refuseEmptyFlags(c, "since"); err != nil {
			return err
		}
		words := snapshotWords(args)
		return a.withExport(c.Context(), words[0]+"@"+words[1], since, func(s *transfer.Snapshot) error {
			return a.serveSnapshot(c.Context(), s, socket)
		})
	}
	c.Long = `Export a snapshot over NBD on a Unix socket of this machine, until Ctrl-C or
SIGTERM. The export is read-only, and only your user can connect to it.

The metadata context base:allocation shows which blocks contain data. With
--since OTHER, the context qemu:dirty-bitmap:OTHER shows which blocks differ
from that snapshot, so that a backup tool can copy only those.

When the export is ready, the command prints its details and notifies systemd
(Type=notify).`
	c.Example = `  clusteradm snapshot serve v1 tuesday --since monday --nbd /tmp/v1.sock
  nbdinfo --map=qemu:dirty-bitmap:monday 'nbd+unix:///v1?socket=/tmp/v1.sock'`
	c.Flags().StringVar(&socket, "nbd", "", "export the snapshot over NBD on this Unix socket")
	c.Flags().StringVar(&since, "since", "", "offer a dirty bitmap of the blocks that differ from this snapshot")
	c.ValidArgsFunction = a.completeSnapshot
	return c
}

func (a *app) serveSnapshot(ctx context.Context, s *transfer.Snapshot, socket string) (err error) {
	o := nbd.ServerOptions{Device: bytewise.New(s), Name: s.Volume}
	if o.Logger, err = logging.New("info", "console"); err != nil {
		return err
	}
	listener, claim, err := export.Listen(socket)
	if errors.Is(err, export.ErrTaken) {
		return api.Errorf(api.CodeConflict, "choose another path for --nbd", "snapshot serve: %v", err)
	} else if err != nil {
		return fileError("snapshot serve", err)
	}
	defer claim.Close()
	defer listener.Close()
	doc := ServedSnapshot{Volume: s.Volume, Snapshot: s.Snapshot, Size: s.Size, NBD: nbdURI(o.Name, listener.Addr().String())}
	if s.Since != "" {
		if _, err := s.Changes(ctx, 0, 1); err != nil { // fails if no replica has both snapshots
			return err
		}
		o.Dirty = &nbd.DirtyBitmap{Name: s.Since, Extents: s.Changes}
		doc.Bitmap = o.Dirty.Context()
	}
	if err := printOne(a, doc, servedSnapshotView()); err != nil {
		return err
	}
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady) // fails harmlessly if systemd did not start us
	return serveReadOnly(ctx, nbd.NewServer(o), listener)
}

// serveReadOnly runs an NBD server until ctx ends.
func serveReadOnly(ctx context.Context, server *nbd.Server, listener net.Listener) error {
	group, serving := errgroup.WithContext(ctx)
	group.Go(func() error { return server.Serve(listener) })
	<-serving.Done()
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	_ = server.Shutdown(grace) // a client sees that its unanswered reads have failed
	return group.Wait()
}
