package fencing

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// This file implements unfencing. Devices that disconnect nodes from storage (persistent
// reservations, switch ports) must grant a node access before it uses the storage. The node does
// this itself (on_target and automatic), at startup and after each admission. A device that is
// configured later is not unfenced until an operator requests it, because unfencing the first node
// may lock out the other nodes while they are writing.

// pathUnfence is the internal route that makes a member unfence itself.
const pathUnfence = "/v1/cluster/unfence"

var routeUnfence = httpapi.NodeRoute[api.None, api.FenceTested]("POST", pathUnfence, api.ForMembers)

// unfenceHere handles the part of unfenceNode that runs on the member itself.
func (fe *Fences) unfenceHere(ctx context.Context, _ api.Principal, _ api.None) (api.FenceTested, error) {
	return fe.unfenceReply(ctx)
}

func (fe *Fences) unfenceReply(ctx context.Context) (api.FenceTested, error) {
	me := fe.Self().Node
	l, err := fe.Fencer.Unfence(ctx)
	if err != nil && len(l) == 0 {
		return api.FenceTested{}, err
	}
	return api.FenceTested{APIVersion: api.Version, Node: me, By: me, OK: err == nil, Results: l}, nil
}

// unfenceNode lifts the bar on a node that is kept out. If the node is an active member, it also
// makes the node unfence itself on its devices.
func (fe *Fences) unfenceNode(ctx context.Context, _ api.Principal, q api.Unfence) (api.FenceTested, error) {
	me := fe.Self().Node
	if q.Node == "" {
		if q.Node = httpapi.Forwarder(ctx); q.Node == "" {
			q.Node = me
		}
	}
	rec, known := fe.Record(q.Node)
	if !known {
		return api.FenceTested{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	}
	out := api.FenceTested{APIVersion: api.Version, Node: q.Node, By: me, OK: true, Results: []api.FenceTestResult{}}
	if h, held := fe.held(q.Node); held {
		if _, err := fe.Apply(ctx,
			fencing.Hold{Now: fe.Clock.Wall(), Node: q.Node, In: true, By: operatorOf(q.Operator)}); err != nil {
			return api.FenceTested{}, err
		}
		out.Results = append(out.Results, api.FenceTestResult{Method: "admission", OK: true,
			Text: "the node may rejoin; it had been blocked by " + h.By})
	}
	switch {
	case !rec.Active() && len(out.Results) == 0:
		return api.FenceTested{}, api.Errorf(api.CodeConflict, "systemctl start clusterd, on "+q.Node,
			"%s is %s and is not blocked from rejoining; it rejoins automatically when its clusterd runs", q.Node, rec.Status)
	case !rec.Active():
		return out, nil
	}
	var did api.FenceTested
	var err error
	if q.Node == me {
		did, err = fe.unfenceReply(ctx)
	} else {
		did, err = api.Call(ctx,
			fe.Client(localnode.Peer{Name: rec.Name, API: rec.Addresses.API}), routeUnfence, api.None{})
	}
	if err != nil {
		return api.FenceTested{}, err
	}
	out.By, out.OK, out.Results = q.Node, did.OK, append(out.Results, did.Results...)
	return out, nil
}

func (fe *Fences) held(node string) (h fencing.Held, held bool) {
	fe.Cluster().Read(func(v machines.View) { h, held = v.Fencing.Held(node) })
	return h, held
}

// RefuseHeld returns an error if the node is kept out. Checking this first avoids a Raft log entry
// for each futile admission request.
func (fe *Fences) RefuseHeld(node string) error {
	if h, held := fe.held(node); held {
		return api.Errorf(api.CodeRefused, advice.Run("fence unfence %s", node), "%s was blocked from rejoining by %s", node,
			h.By)
	}
	return nil
}

func operatorOf(s string) string {
	if s == "" {
		return "an operator"
	}
	return s
}
