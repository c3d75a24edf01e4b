package services

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// startGrace is how long a start or a move may take before status reports it. An ordinary start
// therefore changes neither the health of the cluster nor sends a notification.
const startGrace = 15 * time.Second

// outages tracks the enabled services that are not available. The cluster state records neither when
// a move began nor why a service is starting, so the leader observes both. The zero value is ready
// to use.
type outages struct {
	mu     sync.Mutex
	term   uint64 // the Raft term to which byName belongs
	byName map[string]outage
}

// outage is a period in which an enabled service is not available.
type outage struct {
	since  env.Boot
	failed bool // the service or its node has failed during the period
}

// unavailable reports whether an enabled service is down or is being stopped.
func unavailable(x *service.Service, w plan.Wait) bool {
	o := x.Owner
	return !x.Disabled && (o == nil || o.Phase != service.Started || o.Stop != "" || ownerLost(w))
}

// ownerLost reports whether a service waits because its owner is lost or cannot stop it.
func ownerLost(w plan.Wait) bool { return w.For == plan.ForFence || w.For == plan.ForPerson }

// observe records which services are unavailable now. left is the plan for st.
func (t *outages) observe(term uint64, now env.Boot, st *service.State, left plan.Plan) {
	t.mu.Lock()
	defer t.mu.Unlock()
	current := map[string]outage{}
	for name, x := range st.Services {
		w := left.Waits[name]
		if !unavailable(x, w) {
			continue
		}
		o, known := t.byName[name]
		if !known || term != t.term {
			o = outage{since: now}
		}
		o.failed = o.failed || ownerLost(w) || x.Owner != nil && x.Owner.Phase == service.Failed
		current[name] = o
	}
	t.term, t.byName = term, current
}

// problems returns a problem for each service that is starting or moving after a failure, or for
// longer than startGrace. problemsOf reports the services that wait for anything else.
func (t *outages) problems(now env.Boot, c plan.Cluster) (out []api.Problem) {
	t.mu.Lock()
	observed := t.byName // observe replaces the map and never changes it
	t.mu.Unlock()
	left := plan.Next(c)
	for _, name := range slices.Sorted(maps.Keys(c.Services.Services)) {
		x, w := c.Services.Services[name], left.Waits[name]
		if w.For != plan.ForNothing || !unavailable(x, w) || x.Owner != nil && x.Owner.Phase == service.Failed {
			continue
		}
		o, known := observed[name]
		slow := known && now.Sub(o.since) > startGrace ||
			x.Owner != nil && x.Owner.Phase == service.Starting && c.Now.Sub(x.Owner.Since) > startGrace // under any leader
		if !slow && !o.failed {
			continue
		}
		p := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemServiceStarting, Kind: "service", Name: name,
			What: "service " + name + " is not available yet", Cause: w.Why,
			Action:  "wait until the service has started; if it does not, check the clusterd log on its node",
			Command: advice.Run("service show %s", name)}
		if o.failed {
			p.Severity = api.HealthFaulted
		}
		out = append(out, p)
	}
	return out
}
