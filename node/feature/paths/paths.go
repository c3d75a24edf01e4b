// Package paths serves the recorded paths of hosts, reports the problems of paths and groups, and watches
// this node's links for the addresses of targets and services. node/core/placement evaluates the paths, and the
// leader's volume maintenance records them and moves the volumes.
package paths

import (
	"context"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type paths struct{ feature.Deps }

// New returns the feature.
func New(deps feature.Deps) feature.Feature {
	p, links := &paths{deps}, &linkWatcher{Deps: deps}
	return feature.Feature{Routes: p.routes, Problems: p.problems,
		Name: placement.LinksFeature, NodeReport: links.report, Loops: feature.Loops(links.watchCarrier, links.probeHolders, links.probeServices)}
}

func (p *paths) routes(mux *httpapi.Router) {
	feature.ReadList(p.View, mux, api.RouteListHostPaths, "HostPaths",
		func(view status.View) []api.HostPaths { return placement.NewPaths(&view.NodeInput).Records() })
	httpapi.Change(mux, api.RouteForgetHostPaths, p.forget)
}

func (p *paths) problems(view status.View) []api.Problem {
	if view.Stale {
		return nil
	}
	nodes, _ := p.Lead.StorageNodes()
	var services map[string]*service.Service
	p.Cluster().Read(func(v machines.View) { services = serviceAddresses(v) })
	isHost := func(node string) bool { rec := view.Members.Members[node]; return rec != nil && rec.Roles.Host }
	return append(placement.NewPaths(&view.NodeInput).Problems(nodes), unreachableServices(services, view.Leases, isHost)...)
}

func (p *paths) forget(ctx context.Context, _ api.Principal, q api.HostPathsForget) (api.Done, error) {
	if q.Initiator == "" {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm session paths", "forget initiator: the initiator name is missing")
	}
	c := storage.PathsForget{Initiator: strings.ToLower(q.Initiator)}
	if q.Target != "" {
		t, err := status.Target(p.View(ctx), q.Target)
		if err != nil {
			return api.Done{}, err
		}
		c.Target = t.IQN
	}
	res, err := p.Apply(ctx, c)
	return httpapi.Done(res, err, "the recorded paths of "+c.Initiator+" were deleted")
}
