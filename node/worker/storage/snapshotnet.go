package storage

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/internal/sockname"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// snapshotALPN names the protocol of package snapdata on the replication port.
const snapshotALPN = "blockhouse-snapshot/1"

// snapshotNet holds the connections to and from other storage workers.
type snapshotNet struct {
	incoming *peernet.Handoff
	clients  sync.Map // *snapdata.Client by node
}

// snapshotRoutes returns the routes for the processes of this node, and those for other storage
// workers.
func (w *worker) snapshotRoutes() (local, peers *http.ServeMux) {
	local, peers = http.NewServeMux(), http.NewServeMux()
	awaited := func(volume string, id uint64) volumeState {
		return w.awaitRecord(volume, func(v *fsmstorage.Volume) bool {
			return v.LastSnapshot > id || v.LastSnapshot == id && v.CreatingSnapshot() == nil
		})
	}
	snapdata.Register(local, func(volume string, id uint64) (snapdata.Source, error) {
		awaited(volume, id)
		return w.openSnapshot(volume, id)
	})
	snapdata.Register(peers, func(volume string, id uint64) (snapdata.Source, error) {
		return awaited(volume, id).localSnapshot(id)
	})
	peers.HandleFunc("POST "+cutPath, func(rw http.ResponseWriter, r *http.Request) {
		var q cutRequest
		if err := json.NewDecoder(http.MaxBytesReader(rw, r.Body, 4096)).Decode(&q); err != nil {
			snapdata.Respond(rw, nil, err)
			return
		}
		result, err := w.handleCutRequest(r.Context(), q)
		snapdata.Respond(rw, result, err)
	})
	peers.HandleFunc("POST "+scrubPath, w.handleSnapshotScrub)
	w.registerLoadRoutes(local, peers)
	return local, peers
}

// serveSnapshots serves snapshotRoutes until ctx ends.
func (w *worker) serveSnapshots(ctx context.Context) {
	serve := func(ln net.Listener, routes http.Handler) {
		srv := &http.Server{Handler: routes, IdleTimeout: time.Minute, ErrorLog: zap.NewStdLog(w.log),
			BaseContext: func(net.Listener) context.Context { return ctx }}
		w.wg.Go(func() { _ = srv.Serve(ln) }) // it returns only after Close
		context.AfterFunc(ctx, func() { _ = srv.Close() })
	}
	local, peers := w.snapshotRoutes()
	w.registerLinkTestRoutes(ctx, local)
	serve(w.snapshots.net.incoming, peers)
	if ln, err := sockname.Replace(snapdata.Socket(w.cfg.RunDir)); err != nil {
		w.log.Error("cannot open the socket for backups and exports", zap.Error(err))
	} else {
		serve(ln, local)
	}
	<-ctx.Done()
	for _, c := range w.snapshots.net.clients.Range {
		c.(*snapdata.Client).Close()
	}
}

// acceptSnapshotPeer serves a connection from the mesh, if it comes from an active storage node.
func (w *worker) acceptSnapshotPeer(c net.Conn) {
	node, err := peernet.Name(c.(*tls.Conn).ConnectionState())
	if _, storage := w.reps.addr(node); err == nil && storage {
		w.snapshots.net.incoming.Serve(c)
	}
}

// snapshotPeer returns the client for the storage worker of another node.
func (w *worker) snapshotPeer(node string) *snapdata.Client {
	c, ok := w.snapshots.net.clients.Load(node)
	if !ok {
		c, _ = w.snapshots.net.clients.LoadOrStore(node, snapdata.NewClient(func(ctx context.Context) (net.Conn, error) {
			return w.dialSnapshotPeer(ctx, node)
		}))
	}
	return c.(*snapdata.Client)
}

func (w *worker) dialSnapshotPeer(ctx context.Context, node string) (net.Conn, error) {
	addr, ok := w.reps.addr(node)
	if !ok {
		return nil, errors.New("node " + node + " is not an active member")
	}
	conf := peernet.NewTLS(filepath.Join(w.cfg.DataDir, "pki"), snapshotALPN, w.clock.Wall, w.reps.members)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	raw, err := w.network.Dial(ctx, node, addr)
	if err != nil {
		return nil, err
	}
	c, err := multihome.Handshake(ctx, multihome.Prepare(raw, multihome.KeepAlive(3, 0)), conf.Client(node))
	if err != nil {
		return nil, err
	}
	return c, nil
}
