package services

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// recheckTime is how long after the return of its volume a service is neither restarted nor has its
// node fenced. It covers the start of the volume, the initiator's next login, and several checks.
const recheckTime = 30 * time.Second

// rechecks tracks the services whose volume is down or has just returned. A failure of such a
// service may only show that it was waiting for its disk. The zero value is ready to use.
type rechecks struct {
	mu    sync.Mutex
	term  uint64              // the Raft term of the last observation
	until map[string]env.Boot // by service
}

// observe records the services that are without a volume now. A new leader does not know whether its
// predecessor was waiting for a volume, and assumes so if a failure was left alone for some time.
func (t *rechecks) observe(term uint64, now env.Boot, c plan.Cluster) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.until == nil {
		t.until = map[string]env.Boot{}
	}
	maps.DeleteFunc(t.until, func(_ string, end env.Boot) bool { return end <= now })
	for _, name := range plan.WithoutVolume(c) {
		t.until[name] = now.Add(recheckTime)
	}
	if term == t.term {
		return
	}
	t.term = term
	for name, x := range c.Services.Services {
		o := x.Owner
		if o != nil && o.Phase == service.Failed && o.Stop == "" && c.Now.Sub(o.Since) > recheckTime/3 {
			t.until[name] = now.Add(recheckTime)
		}
	}
}

// current returns the value for plan.Cluster.Rechecking.
func (t *rechecks) current(now env.Boot) map[string]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]bool{}
	for name, end := range t.until {
		if now < end {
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
