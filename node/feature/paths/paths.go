// Package paths serves the recorded paths of hosts, reports the problems of paths and groups, and watches
// this node's links for the floating addresses. node/core/placement evaluates the paths, and the leader's
// volume maintenance records them and moves the volumes.
package paths

import (
	"net/http"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type paths struct{ feature.Deps }

// New returns the feature.
func New(deps feature.Deps) feature.Feature {
	p, links := &paths{deps}, &linkWatcher{Deps: deps}
	return feature.Feature{Routes: p.routes, Problems: p.problems,
		Name: placement.LinksFeature, NodeReport: links.report, Loops: feature.Loops(links.watchCarrier, links.probeHolders)}
}

func (p *paths) routes(mux *httpapi.Router) {
	feature.ReadList(p.View, mux, api.PathHostPaths, "HostPaths",
		func(view status.View) []api.HostPaths { return placement.NewPaths(&view).Records() })
	mux.Change("POST "+api.PathHostPaths+"/forget", p.forget)
}

func (p *paths) problems(view status.View) []api.Problem {
	if view.Stale {
		return nil
	}
	nodes, _ := p.Lead.StorageNodes()
	return placement.NewPaths(&view).Problems(nodes)
}

func (p *paths) forget(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.HostPathsForget](r)
	if err != nil {
		return nil, err
	}
	if q.Initiator == "" {
		return nil, api.Errorf(api.CodeUsage, "clusteradm session paths", "forget initiator: the initiator name is missing")
	}
	err = localnode.RequireFormat(p.Format(), storage.FormatWithPaths, "the record of paths")
	if err != nil {
		return nil, err
	}
	c := storage.PathsForget{Initiator: strings.ToLower(q.Initiator)}
	if q.Target != "" {
		t, err := status.Target(p.View(r.Context()), q.Target)
		if err != nil {
			return nil, err
		}
		c.Target = t.IQN
	}
	res, err := p.Apply(r.Context(), c)
	return httpapi.Done(res, err, "the recorded paths of "+c.Initiator+" were deleted")
}
