package services

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// check is the action that monitors a running service. The node schedules it without the leader.
const check reconcile.Do = "check"

// slowCheck is the time after which status reports an unfinished check. The check itself may take
// longer, because a restart does not help against a disk that stalls for a while.
const slowCheck = 20 * time.Second

// recheckInterval is the longest pause between two checks of a failed service.
const recheckInterval = 5 * time.Second

// addressInterval is how often the runner looks for missing addresses. Such an address makes a check due, which
// takes it again.
const addressInterval = time.Second

// check starts the checks that are due, and reports those that take long or find a degraded
// resource. A failed service is checked too, because its recovery may have to wait for a volume or
// for an operator, and must not then act on a failure that has passed.
func (r *runner) check(ctx context.Context, v reconcile.View) {
	now, warnings := r.w.clock.Now(), maps.Clone(r.degraded)
	for name, s := range v.Services {
		if s.Owner != nil && s.Owner.Node == v.Node && secret.Locked(&s.Spec) {
			warnings[name] = lockedWarning
		}
	}
	watchAddresses := now.Sub(r.addressesChecked) >= addressInterval
	if watchAddresses {
		r.addressesChecked = now
	}
	for name, l := range r.local {
		s, x := v.Services[name], r.busy[name]
		frozen, spec := s != nil && s.Frozen, &l.Spec
		if s != nil {
			spec = &s.Spec
		}
		interval := resource.IntervalOf(spec)
		if l.Phase == service.Failed {
			interval = min(interval, recheckInterval)
		}
		if watchAddresses && l.Phase == service.Started && x == nil && !frozen && r.m.LacksAddress(&l.Spec) {
			interval = 0
		}
		switch {
		case x != nil && x.do == check:
			x.frozen = x.frozen || frozen
			if now.Sub(x.began) > slowCheck {
				warnings[name] = fmt.Sprintf("the health check has been running for more than %v, so the service or "+
					"its disk may hang", slowCheck)
			}
		case x != nil, secret.Locked(&l.Spec), now.Sub(r.lastCheck[name]) <= interval:
		case r.marker(name).Overlaps(now): // a snapshot is holding the writes
		case l.Phase == service.Started, l.Phase == service.Failed:
			r.do(ctx, &work{name: name, do: check, l: l, frozen: frozen})
		}
	}
	r.w.mu.Lock()
	changed := !maps.Equal(r.w.detail.Warnings, warnings)
	r.w.detail.Warnings = warnings
	r.w.mu.Unlock()
	if changed {
		r.srv.Changed()
	}
}

// monitor checks a service, and returns its new state, or nil if that has not changed.
func (r *runner) monitor(ctx context.Context, h supervisor.Holder, x *work) *reconcile.Local {
	l := x.l
	c, f := r.m.Examine(ctx, h, &l.Spec)
	x.degraded, x.filesystems = service.Short(strings.Join(c.Degraded, "; ")), c.Filesystems
	// A snapshot may have caused what the check has found, so the next check decides.
	x.inconclusive = (f != nil || x.degraded != "") && r.marker(x.name).Overlaps(x.began)
	if x.inconclusive {
		return nil
	}
	if err := h.Holds(ctx); err != nil {
		f = &service.Failure{During: service.Started, Why: err.Error()}
	}
	switch {
	case ctx.Err() != nil:
	case f != nil && l.Phase == service.Started:
		return l.Unwell(f)
	case f == nil && l.Phase == service.Failed:
		return l.Started()
	}
	return nil
}

// ignores reports whether a failed check is only a warning. A resource that fails while its
// service is frozen is under maintenance. The loss of the supervisor still counts, because nothing
// would then stop the service when the lease expires.
func (x *work) ignores() bool {
	return x.do == check && x.frozen && x.next.Failure != nil && x.next.Failure.Resource != ""
}

// recordCondition stores what a check has found. Any other work makes that outdated.
func (r *runner) recordCondition(x *work) {
	if delete(r.degraded, x.name); x.degraded != "" {
		r.degraded[x.name] = x.degraded
	}
	if x.next != nil && x.ignores() {
		f := x.next.Failure
		r.degraded[x.name] = service.Short("the service is frozen, so it is not recovered from the failed check of " +
			f.Resource + ": " + f.Why)
	}
	var space []ipc.FilesystemSpace
	for _, s := range x.filesystems {
		space = append(space, ipc.FilesystemSpace{Directory: s.Directory, Size: s.Size, Free: s.Free})
	}
	r.w.mu.Lock()
	changed := !slices.Equal(r.w.detail.Filesystems[x.name], space)
	if delete(r.w.detail.Filesystems, x.name); space != nil {
		r.w.detail.Filesystems[x.name] = space
	}
	r.w.mu.Unlock()
	if changed {
		r.srv.Changed()
	}
}

// countFailure counts work that leaves a service failed or stuck. The phase does not change when a
// failure recurs, so only this count shows the leader that the failure is still current.
func (r *runner) countFailure(x *work) {
	phase := cmp.Or(x.next, x.l).Phase
	failed := phase == service.Failed || phase == service.Stuck
	r.w.mu.Lock()
	if failed {
		r.w.detail.FailedAttempts[x.name]++
	} else if phase == service.Stopped {
		delete(r.w.detail.FailedAttempts, x.name)
	}
	r.w.mu.Unlock()
	if failed {
		r.srv.Changed()
	}
}
