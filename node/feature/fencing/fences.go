// Package fencing manages fence devices and the fence methods of nodes, and fences a node at an
// operator's request. Its Fencer runs the attempts that the Raft log assigns to this node, and
// unfences this node on the devices that block access to storage. The leader decides which node is
// fenced and by which method (node/core/leader).
package fencing

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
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
		NodeRoutes:     nodeRoutes,
		WorkerRequests: feature.All(fe.ApplyTargetAck, ipc.CutAck),
		Loops:          feature.Loops(fe.Fencer.Execute, fe.Fencer.KeepUnfenced, fe.emitFenceEvents),
	}
}

// nodeRoutes are the routes that nodes call on each other.
var nodeRoutes = []api.Route{
	{Method: "POST", Path: PathEnd, Who: api.ForMembers, In: fencing.FenceEnd{}, Out: api.Done{}},
	{Method: "POST", Path: pathUnfence, Who: api.ForMembers, In: api.Unfence{}, Out: api.FenceTested{}},
}

// routes registers the handlers for fence devices, methods and operator-requested fences.
func (fe *Fences) routes(mux *httpapi.Router) {
	feature.ReadList(fe.View, mux, api.PathFence, "FenceList", status.Fences)
	mux.Read(api.PathFenceHistory, fe.getHistory)
	mux.Change("POST "+api.PathFenceAck, fe.ack)
	mux.Read(api.PathFenceDevices, fe.getDevices)
	mux.Change("POST "+api.PathFenceDevices, fe.deviceSet)
	mux.Change("DELETE "+api.PathFenceDevices+"/{name}", fe.deviceDelete)
	mux.Read(api.PathFenceMethods, fe.getMethods)
	mux.Change("POST "+api.PathFenceMethods, fe.methodsSet)
	mux.Change("POST "+api.PathFenceRun, fe.run)
	mux.Change("POST "+api.PathFenceTest, fe.test)
	mux.Change("POST "+api.PathFenceUnfence, fe.unfenceNode)

	mux.Change("POST "+PathEnd, fe.attemptEnded)
	mux.Handle("POST "+pathUnfence, httpapi.Handler(fe.unfenceHere))
}
