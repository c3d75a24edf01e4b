package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// pathSetAside is the internal route on which a node passes a request to its storage worker.
const pathSetAside = "/v1/cluster/set-aside"

var routeSetAside = httpapi.NodeRoute[ipc.SetAsideRequest, ipc.SetAsideReply]("POST", pathSetAside, api.ForMembers)

// setAsideFeature returns the routes and the status entries of set-aside replicas. The cluster state
// does not record them, because another rollback could discard that record.
func (m *Stores) setAsideFeature() feature.Feature {
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Direct(mux, routeSetAside, func(ctx context.Context, _ api.Principal, q ipc.SetAsideRequest) (ipc.SetAsideReply, error) {
				return m.querySetAside(ctx, q)
			})
		},
		Problems: status.SetAsideProblems,
	}
}

func (m *Stores) querySetAside(ctx context.Context, q ipc.SetAsideRequest) (r ipc.SetAsideReply, err error) {
	if err := ipc.Query(ctx, ipc.Socket(m.Config.RunDir, ipc.Storage), ipc.TSetAside, q, &r); err != nil {
		return r, api.Errorf(api.CodeUnreachable, "clusteradm status", "the storage worker of %s did not respond: %v", m.Self().Node, err)
	}
	return r, nil
}

// RequestSetAside sends a request to the storage worker of a node, and returns its set-aside replicas.
func (m *Stores) RequestSetAside(ctx context.Context, node string, op ipc.SetAsideOp, id string) ([]ipc.SetAside, error) {
	q := ipc.SetAsideRequest{Op: op, ID: id}
	var r ipc.SetAsideReply
	p, err := m.Peer(node)
	switch {
	case node == m.Self().Node:
		r, err = m.querySetAside(ctx, q)
	case err == nil:
		r, err = api.Call(ctx, m.Client(p), routeSetAside, q)
	}
	if err == nil && r.Error != "" {
		err = api.Errorf(api.CodeRefused, "clusteradm volume recover", "%s set-aside replica %s on %s: %s", op, id, node, r.Error)
	}
	return r.Replicas, err
}
