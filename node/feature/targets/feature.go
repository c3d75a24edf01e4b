// Package targets manages how volumes are exported over iSCSI: targets, their LUNs and access
// lists, portals, SCSI reservations, CHAP accounts, the secret of each node, sessions, and the
// statistics of storage workers.
package targets

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// exports serves the API for targets, LUNs, access lists, portals and reservations.
type exports struct {
	feature.Deps
	catalog *volumes.Catalog
	creator *volumes.Creator
	logins  *Logins
}

// New returns the feature that manages targets, LUNs, access lists, portals and reservations.
// Changes to targets and LUNs share the request queue of admin.
func New(deps feature.Deps, catalog *volumes.Catalog, creator *volumes.Creator, logins *Logins) feature.Feature {
	ex := &exports{Deps: deps, catalog: catalog, creator: creator, logins: logins}
	return feature.Feature{
		Routes:         ex.routes,
		LeaderTasks:    []leader.Task{deps.InfrequentTask("record floating portals", ex.recordPortals)},
		WorkerRequests: feature.All(ex.applyReserve, ipc.ReserveChange, ipc.ReserveBarrier),
		Problems: func(p status.View) []api.Problem {
			return slices.Concat(portalProblems(p), secondWriterAdvice(p), duplicateInitiatorAdvice(p), unflushedAdvice(p))
		},
	}
}

func (ex *exports) routes(mux *httpapi.Router) {
	ex.targetRoutes(mux)
	ex.portalRoutes(mux)
	httpapi.Direct(mux, routeAddressCheck, addressCheckHandler)
	ex.reservationRoutes(mux)
}
