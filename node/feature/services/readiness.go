package services

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

const (
	// readyInterval is the time between two readiness checks of a service. After a check that has
	// found a problem, unreadyInterval applies, so that a repair soon takes effect.
	readyInterval   = time.Minute
	unreadyInterval = 5 * time.Second
	// differentInterval applies to a standby that only differs from the running server, which may be intended.
	differentInterval = 20 * time.Second
	// readinessLife is how long a result is reported if the next check does not finish.
	readinessLife = 2 * time.Minute
)

// unready is a node's report that it could not start a service, or that it differs from the running server.
type unready struct {
	// Version is the version of the service that the node has checked.
	Version uint64 `json:"version"`
	Why     string `json:"why"`
}

// readinessResult is the result of a readiness check. Why is empty if the node is ready.
type readinessResult struct {
	unready
	differs   string // differs describes the harmless differences from the running servers.
	run       uint64 // run is the ownership with which the node was compared.
	at        env.Boot
	databases map[string]service.Database // the records that the check has used
}

// readiness holds this node's results for the services of which it is a standby. The zero value is
// ready to use.
type readiness struct {
	mu      sync.Mutex
	results map[string]readinessResult // by service
}

// isStandby reports whether a node checks its readiness for a service.
func isStandby(x *service.Service, node string) bool {
	return !x.Disabled && !x.NoProbe && x.Domain.Allows(node) && (x.Owner == nil || x.Owner.Node != node)
}

// nextDue forgets the results that no longer apply, and returns the service that has waited longest
// for its check, or nil. No check begins while a service starts on the node, or is not running
// itself, so that the checks never delay a failover.
func (r *readiness) nextDue(st *service.State, node string, now env.Boot) (due *service.Service) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.results, func(name string, result readinessResult) bool {
		x := st.Services[name]
		return x == nil || !isStandby(x, node) || x.Version != result.Version || !maps.Equal(x.Databases, result.databases) ||
			x.Owner != nil && x.Owner.Seq != result.run && len(x.Databases) > 0 && runsSteadily(x)
	})
	for _, x := range st.List() {
		if o := x.Owner; o != nil && o.Node == node && o.Phase == service.Starting && o.Stop == "" {
			return nil
		}
		last, known := r.results[x.Name]
		interval := readyInterval
		if last.Why != "" {
			interval = unreadyInterval
		} else if last.differs != "" {
			interval = differentInterval
		}
		if isStandby(x, node) && runsSteadily(x) && (!known || now.Sub(last.at) >= interval) &&
			(due == nil || last.at < r.results[due.Name].at) {
			due = x
		}
	}
	return due
}

func (r *readiness) record(x *service.Service, err error, now env.Boot, differences ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.results == nil {
		r.results = map[string]readinessResult{}
	}
	result := readinessResult{unready: unready{Version: x.Version}, at: now, databases: x.Databases,
		differs: service.Short(strings.Join(differences, "; "))}
	if x.Owner != nil {
		result.run = x.Owner.Seq
	}
	if err != nil {
		result.Why = service.Short(err.Error())
	}
	r.results[x.Name] = result
}

// report returns the recent results that have found a problem.
func (r *readiness) report(now env.Boot) map[string]unready {
	return r.recent(now, func(result readinessResult) string { return result.Why })
}

// differences returns the recent results that have found a harmless difference.
func (r *readiness) differences(now env.Boot) map[string]unready {
	return r.recent(now, func(result readinessResult) string { return result.differs })
}

func (r *readiness) recent(now env.Boot, finding func(readinessResult) string) map[string]unready {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]unready{}
	for name, result := range r.results {
		if why := finding(result); why != "" && now.Sub(result.at) < readinessLife {
			out[name] = unready{result.Version, why}
		}
	}
	return out
}

// checkStandby checks whether this node could start a service, compares the node with the service's running
// servers, and records the result. It returns why the service must not move here.
func (s *services) checkStandby(ctx context.Context, x *service.Service) error {
	m := resource.Here()
	m.DiskLacks, m.DiskSetup = hostdisk.Lacks, hostdisk.CheckSetup
	var differences []string
	spec, err := s.Keys.OpenService(ctx, &x.Spec)
	if err == nil {
		err = m.Ready(ctx, &spec, x.Databases)
	}
	if err == nil {
		differences, err = m.Compare(ctx, &spec, s.runningSetups(ctx, x))
	}
	if ctx.Err() == nil {
		s.readiness.record(x, err, s.Clock.Now(), differences...)
	}
	return err
}

// checkReadiness regularly checks whether this node could start the services that run elsewhere. It
// runs one check at a time.
func (s *services) checkReadiness(ctx context.Context) {
	for pause := time.Second; s.Config.Roles.Host && s.Clock.Sleep(ctx, pause) == nil; {
		pause = time.Second
		if !s.CaughtUp() {
			continue
		}
		x := s.readiness.nextDue(s.state(), s.Self().Node, s.Clock.Now())
		if x == nil {
			continue
		}
		_ = s.checkStandby(ctx, x) // the node reports the result with its lease
		pause = planInterval
	}
}
