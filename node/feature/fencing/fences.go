// Package fencing manages fence devices and the fence methods of nodes, and fences a node at an
// operator's request. Its Fencer runs the attempts that the Raft log assigns to this node, and
// unfences this node on the devices that block access to storage. The leader decides which node is
// fenced and by which method (node/core/leader).
package fencing

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Fences handles all API requests that query or configure fencing.
type Fences struct {
	feature.Deps
	Fencer *Fencer
}

// New returns the Fences of a member whose fence attempts are run by fencer.
func New(deps feature.Deps, fencer *Fencer) *Fences { return &Fences{Deps: deps, Fencer: fencer} }

// Feature returns the routes, loops and worker request handler of fencing.
func (fe *Fences) Feature() feature.Feature {
	return feature.Feature{
		Routes:         fe.routes,
		WorkerRequests: feature.All(fe.ApplyTargetAck, ipc.CutAck),
		Loops:          feature.Loops(fe.Fencer.Execute, fe.Fencer.KeepUnfenced, fe.emitFenceEvents),
		Problems: func(status.View) (out []api.Problem) {
			fe.Cluster().Read(func(v machines.View) { out = manualFenceProblems(v) })
			return out
		},
	}
}

// routes registers the handlers for fence devices, methods and operator-requested fences.
func (fe *Fences) routes(mux *httpapi.Router) {
	feature.ReadList(fe.View, mux, api.RouteListFences, "FenceList", status.Fences)
	httpapi.Read(mux, api.RouteListFenceHistory, fe.getHistory)
	httpapi.Change(mux, api.RouteConfirmFence, fe.ack)
	httpapi.Read(mux, api.RouteListFenceDevices, fe.getDevices)
	httpapi.Change(mux, api.RouteSetFenceDevice, fe.deviceSet)
	httpapi.Change(mux, api.RouteDeleteFenceDevice, fe.deviceDelete)
	httpapi.Read(mux, api.RouteListFenceMethods, fe.getMethods)
	httpapi.Change(mux, api.RouteSetFenceMethods, fe.methodsSet)
	httpapi.Change(mux, api.RouteRunFence, fe.run)
	httpapi.Change(mux, api.RouteTestFence, fe.test)
	httpapi.Change(mux, api.RouteUnfence, fe.unfenceNode)

	httpapi.Change(mux, routeEnd, fe.attemptEnded)
	httpapi.Direct(mux, routeUnfence, fe.unfenceHere)
	httpapi.Direct(mux, routeDeviceStatus, fe.serveDeviceStatus)
}
