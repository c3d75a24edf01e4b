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
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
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
func (ss *snapshotService) snapshotRoutes() (local, peers *http.ServeMux) {
	local, peers = http.NewServeMux(), http.NewServeMux()
	awaited := func(volume string, id uint64) volumeState {
		return ss.awaitRecord(volume, func(v *fsmstorage.Volume) bool {
			return v.LastSnapshot > id || v.LastSnapshot == id && v.CreatingSnapshot() == nil
		})
	}
	snapdata.Register(local, func(volume string, id uint64) (snapdata.Source, error) {
		awaited(volume, id)
		return ss.openSnapshot(volume, id)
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
		result, err := ss.handleCutRequest(r.Context(), q)
		snapdata.Respond(rw, result, err)
	})
	peers.HandleFunc("POST "+scrubPath, ss.handleSnapshotScrub)
	ss.registerLoadRoutes(local, peers)
	return local, peers
}

// serveSnapshots serves snapshotRoutes until ctx ends.
func (ss *snapshotService) serveSnapshots(ctx context.Context) {
	serve := func(ln net.Listener, routes http.Handler) {
		srv := &http.Server{Handler: routes, IdleTimeout: time.Minute, ErrorLog: zap.NewStdLog(ss.log),
			BaseContext: func(net.Listener) context.Context { return ctx }}
		ss.wg.Go(func() { _ = srv.Serve(ln) }) // it returns only after Close
		context.AfterFunc(ctx, func() { _ = srv.Close() })
	}
	local, peers := ss.snapshotRoutes()
	ss.addLocalRoutes(ctx, local)
	serve(ss.net.incoming, peers)
	if ln, err := sockname.Replace(snapdata.Socket(ss.cfg.RunDir)); err != nil {
		ss.log.Error("cannot open the socket for backups and exports", zap.Error(err))
	} else {
		serve(ln, local)
	}
	<-ctx.Done()
	for _, c := range ss.net.clients.Range {
		c.(*snapdata.Client).Close()
	}
}

// acceptSnapshotPeer serves a connection from the mesh, if it comes from an active storage node.
func (ss *snapshotService) acceptSnapshotPeer(c net.Conn) {
	node, err := peernet.Name(c.(*tls.Conn).ConnectionState())
	if _, storage := ss.reps.addr(node); err == nil && storage {
		ss.net.incoming.Serve(c)
	}
}

// snapshotPeer returns the client for the storage worker of another node.
func (ss *snapshotService) snapshotPeer(node string) *snapdata.Client {
	c, ok := ss.net.clients.Load(node)
	if !ok {
		c, _ = ss.net.clients.LoadOrStore(node, snapdata.NewClient(func(ctx context.Context) (net.Conn, error) {
			return ss.dialSnapshotPeer(ctx, node)
		}))
	}
	return c.(*snapdata.Client)
}

func (ss *snapshotService) dialSnapshotPeer(ctx context.Context, node string) (net.Conn, error) {
	addr, ok := ss.reps.addr(node)
	if !ok {
		return nil, errors.New("node " + node + " is not an active member")
	}
	conf := peernet.NewTLS(filepath.Join(ss.cfg.DataDir, "pki"), snapshotALPN, ss.clock.Wall, ss.reps.members)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	raw, err := ss.network.Dial(ctx, node, addr)
	if err != nil {
		return nil, err
	}
	c, err := multihome.Handshake(ctx, multihome.Prepare(raw, multihome.KeepAlive(3, 0)), conf.Client(node))
	if err != nil {
		return nil, err
	}
	return c, nil
}
