package fencing

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// MethodsOf converts the fence methods of a node for the API, with passwords masked.
func MethodsOf(w fencing.Ways) api.FenceMethods {
	out := api.FenceMethods{APIVersion: api.Version, Node: w.Node, Off: w.Off, Version: w.Changed, Methods: []api.FenceMethod{}}
	for _, x := range w.Ways {
		y := api.FenceMethod{Name: x.Name}
		for _, u := range x.Uses {
			y.Uses = append(y.Uses, api.FenceUse{Device: u.Device, Plug: u.Plug, Params: MaskPasswords(u.Params),
				Action: u.Action, DelayNS: u.Delay})
		}
		out.Methods = append(out.Methods, y)
	}
	return out
}

func (fe *Fences) getMethods(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.FenceMethods], error) {
	p := fe.View(ctx)
	out := []api.FenceMethods{}
	fe.Cluster().Read(func(v machines.View) {
		for _, n := range v.Members.State().List() {
			out = append(out, MethodsOf(v.Fencing.Ways(n.Name)))
		}
	})
	return api.List[api.FenceMethods]{APIVersion: api.Version, Kind: "FenceMethodsList", Stale: p.Stale, Index: p.Index,
		Items: out}, nil
}

// methodsSet sets the fence methods of a node. It first expands them into a plan, so that an
// unusable method is rejected now instead of failing when a node has to be fenced.
func (fe *Fences) methodsSet(ctx context.Context, _ api.Principal, q api.FenceMethods) (api.FenceMethods, error) {
	if _, known := fe.Record(q.Node); !known {
		return api.FenceMethods{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	}
	var have fencing.Ways
	var devices []fencing.Device
	fe.Cluster().Read(func(v machines.View) { have, devices = v.Fencing.Ways(q.Node), v.Fencing.Devices() })
	w := fencing.Ways{Node: q.Node, Off: q.Off}
	for _, x := range q.Methods {
		y := fencing.Way{Name: x.Name}
		for _, u := range x.Uses {
			use, secret := KeepPasswords(
				fencing.Use{Device: u.Device, Plug: u.Plug, Params: u.Params, Action: u.Action, Delay: u.DelayNS}, have)
			if len(secret) > 0 {
				return api.FenceMethods{}, api.Errorf(api.CodeUsage, "clusteradm fence device add",
					"fence method %s of %s: option %s is a secret and must be set on the fence device, "+
						"where it is stored encrypted", x.Name, q.Node, secret[0])
			}
			y.Uses = append(y.Uses, use)
		}
		w.Ways = append(w.Ways, y)
	}
	if _, err := drive.PlanOf(w, devices); err != nil {
		return api.FenceMethods{}, api.Errorf(api.CodeUsage, "clusteradm fence device list", "%v", err)
	}
	res, err := fe.Apply(ctx, fencing.WaysSet{Ways: w, Version: have.Changed})
	nw, err := httpapi.Value[fencing.Ways](res, err)
	if err != nil {
		return api.FenceMethods{}, err
	}
	return MethodsOf(nw), nil
}

// ForgetMethods deletes the fence methods of a node that were set before the Raft log reached
// index. They belong to a machine that no longer has the node's name, and would power off that
// machine instead of its replacement (SAFETY §3.22). It reports whether there were such methods.
func (fe *Fences) ForgetMethods(ctx context.Context, node string, index uint64) (bool, error) {
	var ways fencing.Ways
	fe.Cluster().Read(func(v machines.View) { ways = v.Fencing.Ways(node) })
	if len(ways.Ways) == 0 || ways.Changed >= index || mutation.Off(mutation.MethodsBelongToMachine) {
		return false, nil
	}
	if _, err := fe.Apply(ctx, fencing.WaysSet{Ways: fencing.Ways{Node: node}, Version: ways.Changed}); err != nil {
		return false, fmt.Errorf("delete the fence methods of the former node %s: %w", node, err)
	}
	fe.Event("fence.methods-deleted",
		"the fence methods of "+node+" were deleted, because they refer to a machine that is no longer node "+node,
		map[string]any{"node": node})
	return true, nil
}
