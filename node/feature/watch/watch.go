// Package watch serves /v1/watch, the stream of changes that api.WatchEvent describes.
//
// A source reads one route at most once a second, and only while it has subscribers. A topic is a
// query on a source. Each topic is evaluated once for each reading, and remembers a hash and a
// version for each of its rows. A subscriber holds only the version that it has sent, so a slow
// subscriber has no queue, and a resumed stream needs no history.
package watch

import (
	"context"
	"errors"
	"net/http"
	"reflect"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// New returns the feature. The function mayCall returns an error unless a caller may still use the
// routes of a class.
func New(deps feature.Deps, mayCall func(httpapi.Caller, api.Who) error) feature.Feature {
	c := &cluster{Deps: deps}
	h := newHub(c, func(ctx context.Context) error { return mayCall(httpapi.CallerOf(ctx), api.ForReaders) }, deps.Log)
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			c.Router = mux
			httpapi.Raw(mux, api.RouteWatch, h.serve)
		},
		Loops: feature.Loops(h.run),
	}
}

// backend reads the routes of the API.
type backend interface {
	// ReadRoute and ReadLocal are as in httpapi.Router.
	ReadRoute(target string) (*api.Declaration, error)
	ReadLocal(ctx context.Context, target string) (any, error)
	// readLeader returns the leader's response, or errNoLeader.
	readLeader(ctx context.Context, target string, route *api.Declaration) (any, error)
	// phase changes with the leader and with the membership, which is when a failover may be running.
	phase() phase
}

type phase struct {
	leader string
	view   uint64
}

var errNoLeader = errors.New("no leader is responding")

// cluster is the backend of a member.
type cluster struct {
	feature.Deps
	*httpapi.Router
}

func (c *cluster) phase() (p phase) {
	leader, _ := c.Raft.Leadership()
	p.leader = leader.ID
	c.Cluster().Read(func(v machines.View) { _, _, _, p.view = v.Members.Cluster() })
	return p
}

func (c *cluster) readLeader(ctx context.Context, target string, route *api.Declaration) (any, error) {
	_, changed := c.Raft.Leadership()
	leader, us := c.Leader()
	if us {
		return c.ReadLocal(ctx, target)
	}
	if leader.API == "" {
		return nil, errNoLeader
	}
	// A leader that has lost power never responds.
	ctx, cancel := context.WithTimeout(ctx, 2*c.Config.Times().TTL)
	defer cancel()
	c.Go(func() {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	})
	out := reflect.New(reflect.TypeOf(route.Out))
	err := c.Client(leader).Do(ctx, http.MethodGet, target, nil, out.Interface())
	if err == nil {
		return out.Elem().Interface(), nil
	}
	switch api.AsError(err).Code {
	case api.CodeUnreachable, api.CodeTimeout, api.CodeNoQuorum, api.CodeDenied:
		return nil, errNoLeader
	}
	return nil, err
}
