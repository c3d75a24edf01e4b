// Package users is the part of the web console that runs in the control process. It supervises the
// web worker, verifies logins, keeps sessions, and enforces the rules that apply only to browsers.
// A session authenticates a user of package access, so node/control authorizes a browser's request
// like any other. The records are in membership/fsm/access.
package users

import (
	"context"
	"net/http"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
)

// Targets resolves the short name of a target.
type Targets interface {
	TargetIQN(name string) (string, error)
}

// Users is the feature in one member.
type Users struct {
	feature.Deps
	access  *access.Access
	targets Targets
	// ownHosts returns this node's name, its address, the configured name of that address, and its second address.
	ownHosts func() []string
	// router returns the handler of the member's API.
	router func() http.Handler

	guesses       throttle
	limits        limits
	failureEvents *rate.Limiter
	refreshes     *rate.Limiter // limits how often unknown links make this node query the leader
	closing       sync.Map      // the families of the sessions that a logout is closing
	extending     sync.Map      // the IDs of the sessions that keepAlive is extending
	unrecorded    unrecordedSessions
	certificates  certificateStore
	worker        workerState
	// secrets serializes the leader's changes to the secrets of second factors.
	secrets sync.Mutex
}

// New returns the feature.
func New(deps feature.Deps, a *access.Access, targets Targets, ownHosts func() []string, router func() http.Handler) *Users {
	return &Users{Deps: deps, access: a, targets: targets, ownHosts: ownHosts, router: router,
		failureEvents: rate.NewLimiter(rate.Every(time.Minute), 10),
		refreshes:     rate.NewLimiter(5, 20), certificates: certificateStore{dataDir: deps.Config.DataDir, read: readPEM}}
}

// Feature returns what the feature adds to the control process.
func (u *Users) Feature() feature.Feature {
	return feature.Feature{
		Routes: u.routes,
		Loops:  feature.Loops(u.superviseWorker),
		LeaderTasks: []leader.Task{u.InfrequentTask("record the web consoles", func(ctx context.Context) {
			if u.enabled() {
				u.recordConsoles(ctx)
				u.deleteUnusedSecrets(ctx)
			}
		})},
		Name:       reportName,
		NodeReport: u.nodeReport,
		Problems:   u.problems,
	}
}

func (u *Users) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, api.RouteGetWebStatus, u.status)
	httpapi.Direct(mux, api.RouteGetWebSession, u.currentSession)
	httpapi.Direct(mux, api.RouteSetWebCertificate, u.certificateSet)
	httpapi.Change(mux, api.RouteAddWebName, u.nameAdd)
	httpapi.Change(mux, api.RouteRemoveWebName, u.nameRemove)
	httpapi.Change(mux, routeChange, u.changeRequested)
	u.adminRoutes(mux)
}

// enabled reports whether the nodes serve the console, according to the local cluster state.
func (u *Users) enabled() (on bool) {
	u.Cluster().Read(func(v machines.View) { on = v.Access.ConsoleEnabled() })
	return on
}

func (u *Users) loginOf(user string) (l records.Login, ok bool) {
	u.Cluster().Read(func(v machines.View) { l, ok = v.Access.Login(user) })
	return l, ok
}

func (u *Users) user(name string) (user records.User, ok bool) {
	u.Cluster().Read(func(v machines.View) { user, ok = v.Access.User(name) })
	return user, ok
}

func (u *Users) now() time.Time { return u.Clock.Wall().UTC() }
