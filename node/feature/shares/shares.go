// Package shares manages NFS and SMB shares and their users in the control process. It only changes
// records. The services worker passes them on to the file servers (node/worker/nas).
package shares

import (
	"context"
	"errors"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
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
	creator  *volumes.Creator
	services services.Definer
	changing chan struct{} // a lock for the requests that change records
	// lastVersionError keeps advanceVersions from logging the same error in each round.
	lastVersionError string
	// reserved has the last ownership of each service whose IDs reserveIDs has reserved.
	reserved map[string]uint64
}

// New returns the feature of the control process that manages shares.
func New(deps feature.Deps, creator *volumes.Creator, definer services.Definer) feature.Feature {
	f := &shares{Deps: deps, creator: creator, services: definer, changing: make(chan struct{}, 1), reserved: map[string]uint64{}}
	return f.withHealth(feature.Feature{
		Routes: f.routes,
		LeaderTasks: []leader.Task{
			{Name: "offer the previous versions of shares", Every: leader.SlowInterval, Limit: time.Minute, Run: f.advanceVersions},
			{Name: "reserve the user IDs of shares", Every: leader.SlowInterval, Limit: time.Minute, Run: f.reserveIDs},
			{Name: "start the conversion of shares", Every: leader.SlowInterval, Limit: time.Minute, Run: f.startConversion},
		},
	})
}

// routeStatus reports the status of the node's file servers.
var routeStatus = httpapi.NodeRoute[api.None, map[string]nashost.Status]("GET", pathStatus, api.ForMembers)

func (f *shares) routes(mux *httpapi.Router) {
	feature.ReadList(f.View, mux, api.RouteListShares, "ShareList", f.listShares)
	feature.ReadList(f.View, mux, api.RouteListShareUsers, "ShareUserList", f.listUsers)
	feature.ReadList(f.View, mux, api.RouteListShareGroups, "ShareGroupList", f.listGroups)
	httpapi.Read(mux, api.RouteGetShare, func(_ context.Context, _ api.Principal, req api.ByName) (api.Share, error) {
		return f.show(req.Name)
	})
	httpapi.Change(mux, api.RouteCreateShare, exclusively(f, f.create))
	httpapi.Change(mux, api.RouteEditShare, exclusively(f, f.edit))
	httpapi.Change(mux, api.RouteAdoptShare, exclusively(f, f.adoptFiles))
	httpapi.Change(mux, api.RouteRemoveShare, exclusively(f, f.remove))
	httpapi.Change(mux, api.RouteCreateShareUser, exclusively(f, f.createUser))
	httpapi.Change(mux, api.RouteEditShareUser, exclusively(f, f.editUser))
	httpapi.Change(mux, api.RouteRemoveShareUser, exclusively(f, f.removeUser))
	httpapi.Change(mux, api.RouteCreateShareGroup, exclusively(f, f.createGroup))
	httpapi.Change(mux, api.RouteRemoveShareGroup, exclusively(f, f.removeGroup))
	httpapi.Direct(mux, routeCheck, checkHandler)
	httpapi.Direct(mux, routeStatus, func(context.Context, api.Principal, api.None) (map[string]nashost.Status, error) {
		return f.localStatus(), nil
	})
}

func (f *shares) state() (s *service.State) {
	f.Cluster().Read(func(v machines.View) { s = v.Services.State() })
	return s
}

// exclusively returns a handler that calls h with the current state, for one request at a time.
func exclusively[Q, R any](f *shares, h func(context.Context, api.Principal, Q, *service.State) (R, error)) httpapi.Func[Q, R] {
	return func(ctx context.Context, who api.Principal, q Q) (none R, _ error) {
		select {
		case f.changing <- struct{}{}:
			defer func() { <-f.changing }()
		case <-ctx.Done():
			return none, api.Errorf(api.CodeTimeout, "repeat the command", "another change of a share is still running")
		}
		if err := f.Current(ctx); err != nil {
			return none, err
		}
		return h(ctx, who, q, f.state())
	}
}

// validate returns an error unless a change is valid, and all file servers would apply it.
func (f *shares) validate(st *service.State, c service.ShareChange) error {
	if _, err := st.Sharing.With(&c); err != nil {
		noun := "share"
		if len(c.Groups) > 0 {
			noun = "share group"
		} else if len(c.Users) > 0 {
			noun = "share user"
		}
		return api.Errorf(api.CodeUsage, advice.Run("%s create --help", noun), "%v", err)
	}
	return f.checkSupported(st, c)
}

// commit validates and commits a change that was derived from st.
func (f *shares) commit(ctx context.Context, st *service.State, c service.ShareChange) error {
	if err := f.validate(st, c); err != nil {
		return err
	}
	c.Version, c.WholeTree = st.Sharing.Version, !f.conversionWaits(st)
	res, err := f.Apply(ctx, c)
	if err != nil {
		return err
	}
	return res.Err
}

// commitUnlessBusy commits the change of a leader task. It gives way to a running request, which would
// otherwise fail with a version conflict.
func (f *shares) commitUnlessBusy(ctx context.Context, st *service.State, c service.ShareChange) error {
	select {
	case f.changing <- struct{}{}:
		defer func() { <-f.changing }()
		return f.commit(ctx, st, c)
	default:
		return errors.New("another change of a share is running")
	}
}

// find returns a record. noun is both its kind and the command that manages it.
func find[T any](records map[string]T, noun, name string) (T, error) {
	x, ok := records[name]
	if !ok {
		return x, api.Errorf(api.CodeNotFound, advice.Run("%s list", noun), "%s %.80q not found", noun, name)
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
