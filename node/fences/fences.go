// Package fences has the API handlers for fence devices, the fence methods of nodes, and fencing at
// an operator's request. It delegates to this member's fencer (node/fencer) and to the leader.
package fences

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/node/fencer"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/keyring"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/part"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Fences handles all API requests that query or configure fencing.
type Fences struct {
	host.Base
	Fencer    *fencer.Fencer
	Lead      *leader.Leader
	Keys      *keyring.Ring
	Picture   func(ctx context.Context) status.Picture
	Successor func() string // returns the next leader, or "" to let Raft choose
}

// NodeRoutes are the routes that nodes call on each other.
var NodeRoutes = []api.Route{
	{Method: "POST", Path: fencer.PathEnd, Who: api.ForMembers, In: fencing.FenceEnd{}, Out: api.Done{}},
	{Method: "POST", Path: pathUnfence, Who: api.ForMembers, In: api.Unfence{}, Out: api.FenceTested{}},
}

// Routes registers the handlers for fence devices, methods and operator-requested fences.
func (fe *Fences) Routes(mux *web.Router) {
	part.ReadList(fe.Picture, mux, api.PathFence, "FenceList", status.Fences)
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

	mux.Change("POST "+fencer.PathEnd, fe.attemptEnded)
	mux.Handle("POST "+pathUnfence, web.Handler(fe.unfenceHere))
}
