package services

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

const (
	// recheckTime is how long after the return of its volume a service is neither restarted nor has its
	// node fenced. It covers the start of the volume and the initiator's next login.
	recheckTime = 30 * time.Second
	// confirmTime limits how long the leader then waits for the result of a new check or stop.
	confirmTime = 10 * time.Minute
)

// rechecks tracks the services whose volume is down or has just returned. A failure of such a
// service may only show that it was waiting for its disk. The zero value is ready to use.
type rechecks struct {
	mu     sync.Mutex
	term   uint64 // the Raft term of the last observation
	byName map[string]*recheck
}

// recheck is the period in which the failure of one service does not count.
type recheck struct {
	until env.Boot // the end of recheckTime
	// confirming is the number of failed attempts that confirms the failure, or 0 during recheckTime.
	confirming int
}

// advance reports whether the period has ended. For a failed or stuck service, that requires the
// failure of an attempt that began after recheckTime, because one attempt can take minutes.
func (r *recheck) advance(now env.Boot, x *service.Service, failedAttempts func(*service.Service) int) (ended bool) {
	if now < r.until {
		return false
	}
	if x == nil || x.Owner == nil || x.Owner.Phase != service.Failed && x.Owner.Phase != service.Stuck ||
		now.Sub(r.until) >= confirmTime {
		return true
	}
	n := failedAttempts(x)
	// The attempt that is running now began too early. The count decreases if the worker restarts.
	if n > 0 && (r.confirming == 0 || n+2 < r.confirming) {
		r.confirming = n + 2
	}
	return n >= r.confirming // both are 0 if the owner does not count its attempts
}

// failedAttempts returns how many checks and stops of x have failed on its owner, or 0 if that is unknown.
func (s *services) failedAttempts(x *service.Service) int {
	w, _ := lease.FeatureReport[nodeReport](s.Table.Leases()[x.Owner.Node], reportKey)
	return w.FailedAttempts[x.Name]
}

// observe records the services that are without a volume now. A new leader does not know whether its
// predecessor was waiting for a volume, and assumes so if a failure was left alone for some time.
func (t *rechecks) observe(term uint64, now env.Boot, c plan.Cluster, failedAttempts func(*service.Service) int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byName == nil {
		t.byName = map[string]*recheck{}
	}
	maps.DeleteFunc(t.byName, func(name string, r *recheck) bool { return r.advance(now, c.Services.Services[name], failedAttempts) })
	for _, name := range plan.WithoutVolume(c) {
		t.byName[name] = &recheck{until: now.Add(recheckTime)}
	}
	if term == t.term {
		return
	}
	t.term = term
	for name, x := range c.Services.Services {
		o := x.Owner
		if o != nil && o.Phase == service.Failed && o.Stop == "" && c.Now.Sub(o.Since) > recheckTime/3 {
			t.byName[name] = &recheck{until: now.Add(recheckTime)}
		}
	}
}

// current returns the value for plan.Cluster.Rechecking.
func (t *rechecks) current(now env.Boot) map[string]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]bool{}
	for name, r := range t.byName {
		if now.Sub(r.until) < confirmTime {
			out[name] = true
		}
	}
	return out
}

// findVolumesBelow finds the volumes that the services of this node use without naming them, for
// example through --device. It examines each configuration once for each start, because a disk
// whose paths have failed may no longer show its identity.
func (s *services) findVolumesBelow(ctx context.Context) {
	type run struct{ seq, version uint64 }
	found := map[run][]string{}
	for s.Config.Roles.Host && s.Clock.Sleep(ctx, time.Second) == nil {
		next, byService := map[run][]string{}, map[string][]string{}
		for name, x := range s.state().Services {
			o := x.Owner
			if o == nil || o.Node != s.Self().Node || o.Phase == service.Starting || o.Previous != nil {
				continue
			}
			key := run{o.Seq, x.Version}
			volumes, known := found[key]
			if !known {
				find := s.volumeFinder()
				volumes = slices.DeleteFunc(resource.VolumesBelow(&x.Spec, find), func(id string) bool {
					return slices.ContainsFunc(x.Volumes(), func(named string) bool { return find(named) == id })
				})
			}
			next[key] = volumes
			if len(volumes) > 0 {
				byService[name] = volumes
			}
		}
		found = next
		s.volumesBelow.Store(&byService)
	}
}
