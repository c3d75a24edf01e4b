// Package shares manages NFS and SMB shares and their users in the control process. It only changes
// records. The services worker passes them on to the file servers (node/worker/nas).
package shares

import (
	"context"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nashost"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// The routes between nodes.
const (
	pathCheck  = "/v1/cluster/share-check"
	pathStatus = "/v1/cluster/share-status"
)

type shares struct {
	feature.Deps
	volumes  *volumes.Admin
	services services.Definer
	changing chan struct{} // a lock for the requests that change records
	// lastVersionError keeps advanceVersions from logging the same error in each round.
	lastVersionError string
}

// New returns the feature of the control process that manages shares.
func New(deps feature.Deps, admin *volumes.Admin, definer services.Definer) feature.Feature {
	f := &shares{Deps: deps, volumes: admin, services: definer, changing: make(chan struct{}, 1)}
	return feature.Feature{
		Routes: f.routes,
		LeaderTasks: []leader.Task{
			{Name: "offer the previous versions of shares", Every: leader.SlowInterval, Limit: time.Minute, Run: f.advanceVersions},
		},
		NodeRoutes: []api.Route{
			{Method: "POST", Path: pathCheck, Who: api.ForMembers, In: checkRequest{}, Out: checkResult{},
				Text: "lists what keeps the node from serving a share"},
			{Method: "GET", Path: pathStatus, Who: api.ForMembers, Out: map[string]nashost.Status{},
				Text: "reports the status of the node's file servers"},
		},
	}
}

func (f *shares) routes(mux *httpapi.Router) {
	const one = "/{name}"
	feature.ReadList(f.View, mux, api.PathShares, "ShareList", f.listShares)
	feature.ReadList(f.View, mux, api.PathShareUsers, "ShareUserList", f.listUsers)
	feature.ReadList(f.View, mux, api.PathShareGroups, "ShareGroupList", f.listGroups)
	mux.Read(api.PathShares+one, func(r *http.Request) (any, error) { return f.show(r.PathValue("name")) })
	mux.Change("POST "+api.PathShares, f.exclusively(f.create))
	mux.Change("POST "+api.PathShares+one, f.exclusively(f.edit))
	mux.Change("DELETE "+api.PathShares+one, f.exclusively(f.remove))
	mux.Change("POST "+api.PathShareUsers, f.exclusively(f.createUser))
	mux.Change("POST "+api.PathShareUsers+one, f.exclusively(f.editUser))
	mux.Change("DELETE "+api.PathShareUsers+one, f.exclusively(f.removeUser))
	mux.Change("POST "+api.PathShareGroups, f.exclusively(f.createGroup))
	mux.Change("DELETE "+api.PathShareGroups+one, f.exclusively(f.removeGroup))
	mux.Handle("POST "+pathCheck, httpapi.Handler(checkHandler))
	mux.Handle("GET "+pathStatus, httpapi.Handler(func(*http.Request) (any, error) { return f.localStatus(), nil }))
}

func (f *shares) state() (s *service.State) {
	f.Cluster().Read(func(v machines.View) { s = v.Services.State() })
	return s
}

// exclusively returns a handler that calls h with the current state, for one request at a time.
func (f *shares) exclusively(h func(*http.Request, *service.State) (any, error)) httpapi.Handler {
	return func(r *http.Request) (any, error) {
		select {
		case f.changing <- struct{}{}:
			defer func() { <-f.changing }()
		case <-r.Context().Done():
			return nil, api.Errorf(api.CodeTimeout, "repeat the command", "another change of a share is still running")
		}
		if err := f.Current(r.Context()); err != nil {
			return nil, err
		}
		if f.Format() < service.FormatWithShares {
			return nil, api.Errorf(api.CodeRefused, "upgrade every node, then run clusteradm upgrade run",
				"shares need cluster format %d", service.FormatWithShares)
		}
		return h(r, f.state())
	}
}

func validate(st *service.State, c service.ShareChange) error {
	if _, err := st.Sharing.With(&c); err != nil {
		noun := "share"
		if len(c.Groups) > 0 {
			noun = "share group"
		} else if len(c.Users) > 0 {
			noun = "share user"
		}
		return api.Errorf(api.CodeUsage, "clusteradm "+noun+" create --help", "%v", err)
	}
	return nil
}

// commit validates and commits a change that was derived from st.
func (f *shares) commit(ctx context.Context, st *service.State, c service.ShareChange) error {
	if err := validate(st, c); err != nil {
		return err
	}
	c.Version = st.Sharing.Version
	res, err := f.Apply(ctx, c)
	if err != nil {
		return err
	}
	return res.Err
}

// find returns a record. noun is both its kind and the command that manages it.
func find[T any](records map[string]T, noun, name string) (T, error) {
	x, ok := records[name]
	if !ok {
		return x, api.Errorf(api.CodeNotFound, "clusteradm "+noun+" list", "%s %.80q not found", noun, name)
	}
	return x, nil
}

func set[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

func convert[From, To any](list []From, one func(From) To) (out []To) {
	for _, x := range list {
		out = append(out, one(x))
	}
	return out
}

func done(message string) api.Done { return api.Done{APIVersion: api.Version, Message: message} }
