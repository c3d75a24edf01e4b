package storage

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"path/filepath"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/node/ipc/linktest"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// registerLinkTestRoutes adds the routes of package linktest for the control process. ctx ends when the worker stops.
func (w *worker) registerLinkTestRoutes(ctx context.Context, local *http.ServeMux) {
	local.HandleFunc("POST "+linktest.PathListen, func(rw http.ResponseWriter, _ *http.Request) {
		w.reps.mu.Lock()
		want := w.reps.want
		w.reps.mu.Unlock()
		if want == nil || ctx.Err() != nil {
			snapdata.Respond(rw, nil, errors.New("the storage worker is starting or stopping"))
			return
		}
		w.openMesh(ctx, want)
		snapdata.Respond(rw, struct{}{}, nil)
	})
	local.HandleFunc("POST "+linktest.PathMeasure, func(rw http.ResponseWriter, r *http.Request) {
		var q linktest.Request
		if err := json.NewDecoder(http.MaxBytesReader(rw, r.Body, 4096)).Decode(&q); err != nil {
			snapdata.Respond(rw, nil, err)
			return
		}
		m, err := w.measureLink(r.Context(), q)
		if err != nil {
			m = api.LinkMeasurement{Error: err.Error()}
		}
		snapdata.Respond(rw, m, nil)
	})
}

// measureLink does not use w.network, which would leave a faulty link for the other one.
func (w *worker) measureLink(ctx context.Context, q linktest.Request) (api.LinkMeasurement, error) {
	ctx, cancel := context.WithTimeout(ctx, linktest.Timeout)
	defer cancel()
	conf := peernet.NewTLS(filepath.Join(w.cfg.DataDir, "pki"), linktest.ALPN, w.clock.Wall, w.reps.members)
	c, err := multihome.ConnectTLS(ctx, conf.Client(q.Node), q.Address)
	if err != nil {
		return api.LinkMeasurement{}, err
	}
	defer c.Close()
	return linktest.Measure(ctx, c)
}

// acceptLinkTest serves a connection from the mesh, if it comes from an active storage node.
func (w *worker) acceptLinkTest(c net.Conn) {
	node, err := peernet.Name(c.(*tls.Conn).ConnectionState())
	if _, storage := w.reps.addr(node); err != nil || !storage {
		return
	}
	if err := linktest.Serve(c); err != nil {
		w.log.Debug("link test failed", zap.String("node", node), zap.Error(err))
	}
}
