// Package disks serves the API routes with which hosts attach volumes as disks. It validates a
// request, checks it against the cluster state before proposing it, and returns what the host needs
// to log in. The rules are implemented in membership/fsm/storage.
package disks

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type disks struct{ feature.Deps }

// New returns the feature of the control process that manages disks and their hosts.
func New(n feature.Deps) feature.Feature {
	d := &disks{n}
	return feature.Feature{Routes: d.routes, Problems: d.problems, NodeRoutes: []api.Route{{Method: "POST", Path: pathForHost,
		Who: api.ForMembers, In: request{}, Out: api.DiskGrant{},
		Text: "forwards the request of a host with a token, before cluster format 3"}}}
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

func (d *disks) routes(mux *httpapi.Router) {
	d.listRoute(mux)
	mux.Handle("POST "+api.PathDisks, d.changeRoute(mux))
	mux.Handle("DELETE "+api.PathDisks+"/{volume}/{host}", d.changeRoute(mux))
	mux.Change("POST "+pathForHost, d.forwardedForHost)
}

// changeRoute returns the handler for attaching and detaching. The node that receives a request
// validates it, because a leader that runs an older release cannot identify the caller. The leader
// then executes the request.
func (d *disks) changeRoute(mux *httpapi.Router) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := httpapi.CallerOf(r).Principal
		r.Body = http.MaxBytesReader(w, r.Body, httpapi.MaxBody)
		q, err := readRequest(r)
		if err == nil {
			err = q.validate(p)
		}
		if err != nil {
			httpapi.WriteError(w, err)
			return
		}

		to, body := r.Clone(r.Context()), any(q.Attach)
		if p.Kind == api.KindHost && d.Format() < storage.FormatWithTenants {
			q.Host, body = p.Name, &q
			to.Method, to.URL.Path, to.URL.RawPath, to.URL.RawQuery = http.MethodPost, pathForHost, "", ""
		}
		var b []byte
		if to.Method == http.MethodPost {
			if b, err = json.Marshal(body); err != nil {
				httpapi.WriteError(w, err)
				return
			}
		}
		to.Body, to.ContentLength = io.NopCloser(bytes.NewReader(b)), int64(len(b))
		mux.OnLeader(false, httpapi.Handler(func(r *http.Request) (any, error) { return d.execute(r, p, &q) })).ServeHTTP(w, to)
	})
}

func readRequest(r *http.Request) (q request, err error) {
	if r.Method == http.MethodDelete {
		return request{Host: r.PathValue("host"), Detach: r.PathValue("volume"), Process: r.URL.Query().Get("process")}, nil
	}
	q.Attach, err = httpapi.Decode[api.DiskAttach](r)
	return q, err
}

// forwardedForHost serves pathForHost. The follower has checked the host's key but does not forward
// it, so the route is closed once a command must carry that key.
func (d *disks) forwardedForHost(r *http.Request) (any, error) {
	q, err := httpapi.Decode[request](r)
	if err != nil {
		return nil, err
	}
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
	return d.execute(r, p, &q)
}

// execute runs a validated request on the leader. It first waits until the local state is current,
// because many requests are served from the state alone.
func (d *disks) execute(r *http.Request, p api.Principal, q *request) (any, error) {
	if err := d.Current(r.Context()); err != nil {
		return nil, err
	}
	if q.Detach != "" {
		by, host := callerOf(p, q.Host)
		return d.detach(r.Context(), q.Detach, storage.DiskDetach{Host: host, Process: q.Process, By: by})
	}
	by, host := callerOf(p, q.Attach.Host)
	return d.attach(r.Context(), by, host, &q.Attach)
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
