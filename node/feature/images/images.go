// Package images lets API clients read snapshots and fill new volumes, which is how clusteradm
// exports and imports images. The leader begins and ends these operations. The node that a client
// is connected to relays the data to a storage worker, and never interprets it.
package images

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

type images struct {
	feature.Deps
	catalog *volumes.Catalog
	loader  *volumes.Loader
	worker  *snapdata.Client
	relays  chan struct{} // holds a token for each request that is being relayed

	admitted admissions

	mu      sync.Mutex
	exports exportTable
}

// New returns the feature.
func New(deps feature.Deps, catalog *volumes.Catalog, loader *volumes.Loader) feature.Feature {
	m := &images{Deps: deps, catalog: catalog, loader: loader,
		worker: snapdata.Local(deps.Config.RunDir), relays: make(chan struct{}, maxRelays)}
	return feature.Feature{
		Routes:      m.routes,
		Loops:       feature.Loops(m.closeAtShutdown),
		LeaderTasks: []leader.Task{deps.InfrequentTask("end abandoned exports", m.endAbandonedExports)},
		Tasks:       func(p status.View) []api.Task { return append(importTasks(p), m.exportTasks(p)...) },
		EndedTasks:  m.endedExports,
	}
}

func (m *images) closeAtShutdown(ctx context.Context) {
	<-ctx.Done()
	m.worker.Close()
}

func (m *images) routes(mux *httpapi.Router) {
	httpapi.Change(mux, api.RouteBeginExport, m.beginExport)
	httpapi.Change(mux, api.RouteReportExportProgress, m.exportProgress)
	httpapi.Change(mux, api.RouteEndExport, m.endExport)
	httpapi.Raw(mux, api.RouteReadExport, m.relayRead(binaryType, m.readData))
	httpapi.Raw(mux, api.RouteListExportAllocated, m.relayRead(jsonType, m.readAllocated))
	httpapi.Raw(mux, api.RouteListExportChanged, m.relayRead(jsonType, m.readChanged))

	httpapi.Change(mux, api.RouteBeginImport, volumes.Queued(m.catalog, m.beginImport))
	httpapi.Raw(mux, api.RouteWriteImport, m.relayWrite)
	httpapi.Change(mux, api.RouteFinishImport, m.finishImport)
	httpapi.Change(mux, api.RouteAbortImport, m.abortImport)
}

// lookUp calls find with the local state. If that fails, it calls find again with the current
// state, because the client may have its ID from a leader that is ahead of this node.
func (m *images) lookUp(ctx context.Context, find func(*storage.State) (*storage.Volume, error)) (*storage.Volume, error) {
	if v, err := find(m.Storage()); err == nil {
		return v, nil
	}
	if err := m.Current(ctx); err != nil {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm status", "cannot read the current cluster state: %v", err)
	}
	return find(m.Storage())
}

func (m *images) done(message string) api.Done {
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: message}
}
