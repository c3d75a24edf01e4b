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

// pathForHost is where a follower forwards the request of a host before cluster format 3, because
// the leader of such a cluster may ignore the principal of a forwarded request.
const pathForHost = "/v1/cluster/host-disk"

// request is a request to attach or detach a disk, and the body of pathForHost.
type request struct {
	// Host is the host whose disk is detached, or "-" for the caller. In the body of pathForHost it
	// is the calling host.
	Host   string         `json:"host"`
	Attach api.DiskAttach `json:"attach"`
	// Detach is the volume to detach, or empty in a request to attach.
	Detach string `json:"detach,omitempty"`
	// Process restricts Detach to a disk that this process has.
	Process string `json:"process,omitempty"`
}

// routeForHost responds with an api.DiskGrant or an api.Done.
var routeForHost = httpapi.NodeRoute[request, any]("POST", pathForHost, api.ForMembers)

func (d *disks) routes(mux *httpapi.Router) {
	httpapi.Dispatch(mux, api.RouteListDisks, d.placeList, d.list)
	httpapi.Dispatch(mux, api.RouteAttachDisk, func(_ context.Context, who api.Principal, q api.DiskAttach) (httpapi.Placement, error) {
		return d.placeChange(who, request{Attach: q}, httpapi.AsChange.Posting(api.PathDisks, q))
	}, d.attachDisk)
	httpapi.Dispatch(mux, api.RouteDetachDisk, func(_ context.Context, who api.Principal, q api.DiskDetach) (httpapi.Placement, error) {
		return d.placeChange(who, request{Host: q.Host, Detach: q.Volume, Process: q.Process}, httpapi.AsChange)
	}, d.detachDisk)
	httpapi.Change(mux, routeForHost, d.forwardedForHost)
}

// placeChange validates a request on the node that receives it, because a leader that runs an older
// release cannot identify the caller. It returns usual, unless the request must go to pathForHost.
func (d *disks) placeChange(who api.Principal, q request, usual httpapi.Placement) (httpapi.Placement, error) {
	if err := q.validate(who); err != nil {
		return usual, err
	}
	if who.Kind == api.KindHost && d.Format() < storage.FormatWithTenants {
		q.Host = who.Name
		return httpapi.AsChange.Posting(pathForHost, q), nil
	}
	return usual, nil
}

// forwardedForHost serves pathForHost. The follower has checked the host's key but does not forward
// it, so the route is closed once a command must carry that key.
func (d *disks) forwardedForHost(ctx context.Context, _ api.Principal, q request) (any, error) {
	if d.Format() >= storage.FormatWithTenants {
		return nil, api.Errorf(api.CodeNoQuorum, "repeat the command",
			"the node that received the request has not applied the new cluster format yet")
	}
	p := api.Principal{Kind: api.KindHost, Name: q.Host}
	if h := d.hostRecord(q.Host); h != nil {
		p.Key = h.Key
	}
	if err := q.validate(p); err != nil {
		return nil, err
	}
	if q.Detach != "" {
		return d.detachDisk(ctx, p, api.DiskDetach{Volume: q.Detach, Host: q.Host, Process: q.Process})
	}
	return d.attachDisk(ctx, p, q.Attach)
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
