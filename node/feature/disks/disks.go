// Package disks serves the API routes with which hosts attach volumes as disks. It validates a
// request, checks it against the cluster state before proposing it, and returns what the host needs
// to log in. The rules are implemented in membership/fsm/storage.
package disks

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type disks struct{ feature.Deps }

// New returns the feature of the control process that manages disks and their hosts.
func New(n feature.Deps) feature.Feature {
	d := &disks{n}
	return feature.Feature{Routes: d.routes, Problems: d.problems}
}

// request is a request to attach or detach a disk, and the body of routeForHost.
type request struct {
	// Host is the host whose disk is detached, or "-" for the caller.
	Host   string         `json:"host"`
	Attach api.DiskAttach `json:"attach"`
	// Detach is the volume to detach, or empty in a request to attach.
	Detach string `json:"detach,omitempty"`
	// Process restricts Detach to a disk that this process has.
	Process string `json:"process,omitempty"`
}

// routeForHost is where a follower of release 0.4.0 forwards the request of a host while its own state
// is below cluster format 3. The route must exist, because hosts treat not_found as a successful detach.
var routeForHost = httpapi.NodeRoute[request, any]("POST", "/v1/cluster/host-disk", api.ForMembers)

func (d *disks) routes(mux *httpapi.Router) {
	httpapi.Dispatch(mux, api.RouteListDisks, placeList, d.list)
	httpapi.Dispatch(mux, api.RouteAttachDisk, func(_ context.Context, who api.Principal, q api.DiskAttach) (httpapi.Placement, error) {
		return httpapi.AsChange.Posting(api.RouteAttachDisk.Path, q), (&request{Attach: q}).validate(who)
	}, d.attachDisk)
	httpapi.Dispatch(mux, api.RouteDetachDisk, func(_ context.Context, who api.Principal, q api.DiskDetach) (httpapi.Placement, error) {
		return httpapi.AsChange, (&request{Host: q.Host, Detach: q.Volume, Process: q.Process}).validate(who)
	}, d.detachDisk)
	httpapi.Change(mux, routeForHost, func(context.Context, api.Principal, request) (any, error) {
		return nil, api.Errorf(api.CodeNoQuorum, "repeat the command",
			"the node that received the request has not applied the new cluster format yet")
	})
}

// attachDisk runs a validated request on the leader. It first waits until the local state is current,
// because many requests are served from the state alone.
func (d *disks) attachDisk(ctx context.Context, who api.Principal, q api.DiskAttach) (api.DiskGrant, error) {
	if err := d.Current(ctx); err != nil {
		return api.DiskGrant{}, err
	}
	by, host := callerOf(who, q.Host)
	return d.attach(ctx, by, host, &q)
}

// detachDisk is like attachDisk, for a request to detach.
func (d *disks) detachDisk(ctx context.Context, who api.Principal, q api.DiskDetach) (api.Done, error) {
	if err := d.Current(ctx); err != nil {
		return api.Done{}, err
	}
	by, host := callerOf(who, q.Host)
	return d.detach(ctx, q.Volume, storage.DiskDetach{Host: host, Process: q.Process, By: by})
}

// callerOf returns the caller of a disk command, and the host for which it acts. named is the host
// in the request, which is "" or "-" if the caller acts for itself.
func callerOf(p api.Principal, named string) (by storage.DiskCaller, host string) {
	switch {
	case p.Kind == api.KindHost:
		return storage.DiskCaller{Kind: storage.ByHost, Name: p.Name, Key: p.Key}, p.Name
	case p.Kind == api.KindTenant:
		return storage.DiskCaller{Kind: storage.ByTenant, Name: p.Name, Key: p.Key}, named
	case named == "" || named == "-":
		return storage.DiskCaller{Kind: storage.ByNode}, p.Name
	}
	return storage.DiskCaller{Kind: storage.ByOperator}, named
}
