package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// work is one action in progress on a service.
type work struct {
	name   string
	do     reconcile.Do
	fresh  bool // a start that no previous worker has attempted
	l      *reconcile.Local
	began  env.Boot
	frozen bool // for a check: the service was frozen at some time during it
	// degraded describes the degraded resources that a check has found.
	degraded string
	// filesystems has the space that a check has measured.
	filesystems []resource.Space
	// inconclusive is true if the result of a check is discarded, because it ran during a snapshot.
	inconclusive bool
	// to is the new configuration of a reload. For the start that follows, it has the resources to start.
	to *service.Spec
	// here lists the other services that may be active on this node, and rivals lists those that
	// may have mounted a disk on any node. They are set only for a start and a reload.
	here, rivals []*service.Spec
	// unrun names the resources whose start never ran, so that they cannot have left anything.
	unrun  []string
	cancel context.CancelFunc
	// progress follows the work, which is limited once stopDue is set.
	progress *stopProgress
	stopDue  bool
	next     *reconcile.Local // the local state after the work; nil if unchanged
}

// begin prepares the work for a step and updates the local state.
func (r *runner) begin(v reconcile.View, s reconcile.Step) *work {
	x := &work{name: s.Name, do: s.Do, l: r.local[s.Name], to: cmp.Or(s.To, r.toResume[s.Name])}
	delete(r.toResume, s.Name)
	delete(r.stopAsked, s.Name)
	if s.As != nil {
		x.l, x.fresh = s.As, true
		r.setLocal(s.Name, s.As)
	} else {
		x.unrun = r.unrun[s.Name]
	}
	if s.Do == reconcile.Stop && x.to != nil { // the stop preempts the start phase of an edit
		for _, part := range resource.Ordered(x.to) {
			x.unrun = append(x.unrun, part.Name)
		}
	}
	if s.Do == reconcile.Start || s.Do == reconcile.Reload {
		for n, l := range r.local { // every service is recorded in r.mem before any of its resources starts
			if n != s.Name && l.Lives() {
				x.here = append(x.here, &l.Spec)
			}
		}
		for n, other := range v.Services {
			// If two services start concurrently, the one that was placed later yields.
			if o := other.Owner; n != s.Name && o != nil && (s.Do == reconcile.Reload || o.Seq < x.l.Seq || o.Previous != nil) {
				x.rivals = append(x.rivals, resource.KnownOn(other.InUse(), v.Node))
			}
		}
	}
	r.log.Info("service", zap.String("service", s.Name), zap.Uint64("owner", x.l.Seq), zap.String("do", string(s.Do)),
		zap.String("why", s.Why))
	return x
}

func (r *runner) do(ctx context.Context, x *work) {
	wctx, cancel := context.WithCancel(ctx)
	x.cancel, x.began = cancel, r.w.clock.Now()
	x.progress = newStopProgress(r.w.clock, &x.l.Spec)
	wctx = context.WithValue(wctx, progressKey{}, x.progress)
	r.busy[x.name] = x
	r.wg.Go(func() {
		defer cancel()
		h := supervisor.Holder{Dir: filepath.Join(r.dir, x.name)}
		if x.do != check { // a process that waits for a frozen filesystem cannot be killed
			r.thaw(wctx, x.name)
		}
		switch x.do {
		case reconcile.Start:
			x.next = r.start(wctx, h, x)
		case reconcile.Stop:
			x.next = r.stop(wctx, h, x.l, nil, x.unrun)
		case reconcile.Kill:
			x.next = r.kill(wctx, h, x.l)
		case reconcile.Reload:
			x.next = r.reload(wctx, h, x)
		case check:
			x.next = r.monitor(wctx, h, x)
		}
		if x.next != nil && x.next.Phase == service.Stuck {
			_ = r.w.clock.Sleep(wctx, time.Second) // before the next attempt
		}
		select {
		case r.ended <- x:
		case <-ctx.Done():
		}
		if x.do == reconcile.Start && x.next != nil && x.next.Phase == service.Started &&
			r.w.clock.Sleep(ctx, floatingip.AnnounceInterval) == nil {
			if err := r.m.Announce(&x.l.Spec); err != nil {
				r.log.Warn("cannot announce the addresses of a service", zap.String("service", x.name), zap.Error(err))
			}
		}
	})
}

// done records the result of finished work.
func (r *runner) done(x *work) {
	delete(r.busy, x.name)
	r.lastCheck[x.name] = r.w.clock.Now()
	if !x.inconclusive {
		r.recordCondition(x)
		r.countFailure(x)
	}
	if x.next == nil || x.ignores() {
		return
	}
	delete(r.unrun, x.name)
	if x.next.Phase == service.Stuck {
		r.unrun[x.name] = x.unrun
	}
	if x.do == reconcile.Reload && x.next.Phase == service.Starting {
		_, r.toResume[x.name] = resource.Changed(&x.l.Spec, x.to)
	}
	fields := []zap.Field{zap.String("service", x.name), zap.Uint64("owner", x.l.Seq), zap.String("is", string(x.next.Phase))}
	if f := x.next.Failure; f != nil {
		fields = append(fields, zap.String("resource", f.Resource), zap.String("why", f.Why))
	}
	r.log.Info("service", fields...)
	r.setLocal(x.name, x.next)
}

// holderTime is how long a supervisor may take to start on an overloaded node.
const holderTime = time.Minute

// start starts a service and returns its new state. It returns nil if the start was canceled, in
// which case the service still has to be killed.
func (r *runner) start(ctx context.Context, h supervisor.Holder, x *work) *reconcile.Local {
	spec := cmp.Or(x.to, &x.l.Spec)
	var err error
	if x.to != nil { // the supervisor keeps the resources that an edit has not changed
		err = h.SetAddresses(ctx, resource.AddressesOf(&x.l.Spec))
	} else {
		if !x.fresh { // a previous worker began the start, and its progress is unknown
			if l := r.end(ctx, h, x.l, nil, false); l == nil || l.Phase != service.Stopped {
				return l
			}
		}
		if f := r.checkStartable(ctx, spec, x); f != nil {
			return x.l.Ended(f)
		}
		hctx, cancel := context.WithTimeout(ctx, holderTime)
		err = h.Begin(hctx, r.supervisorCommand(h.Dir, x.l.Incarnation), resource.AddressesOf(spec))
		cancel()
	}
	f := &service.Failure{During: service.Starting}
	if err != nil {
		f.Why = err.Error()
	} else if f, x.unrun = r.m.TryPart(hostdisk.KeepCancellation(ctx), r.logged(h, &x.l.Spec), &x.l.Spec, spec); f == nil {
		return x.l.Started()
	}
	if ctx.Err() != nil {
		return nil
	}
	if !x.fresh && x.to == nil {
		x.unrun = nil // the previous worker may have started them
	}
	return r.stop(ctx, h, x.l, f, x.unrun)
}

// checkStartable returns why the resources of spec must not start here, or nil.
func (r *runner) checkStartable(ctx context.Context, spec *service.Spec, x *work) *service.Failure {
	if f := r.m.Taken(spec, x.here); f != nil {
		return f
	}
	return resource.DiskInUse(ctx, spec, x.rivals)
}

// reload stops the resources that an edit has changed, and those that start after them. If one of
// them does not stop cleanly, the whole service stops, because only that proves that nothing is left.
func (r *runner) reload(ctx context.Context, h supervisor.Holder, x *work) *reconcile.Local {
	hasIPv6 := func(s *service.Spec) bool { return slices.ContainsFunc(resource.AddressesOf(s), netip.Addr.Is6) }
	// A supervisor of release 0.2.0 would not remove these addresses on lease expiry.
	if hasIPv6(x.to) && !hasIPv6(&x.l.Spec) || x.to.IsNAS() && !x.l.Spec.IsNAS() {
		return r.stop(ctx, h, x.l, nil, nil)
	}
	old, changed := resource.Changed(&x.l.Spec, x.to)
	err := r.m.Stop(ctx, r.logged(h, &x.l.Spec), old)
	if err == nil {
		err = r.m.Stopped(ctx, h, old)
	}
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		r.log.Warn("restarting the whole service to apply an edit", zap.String("service", x.name), zap.Error(err))
		return r.stop(ctx, h, x.l, nil, nil)
	}
	if f := r.checkStartable(ctx, changed, x); f != nil {
		return r.stop(ctx, h, x.l, f, nil)
	}
	return x.l.Reloading(x.to)
}

// loggingSupervisor logs the output of the actions that it runs.
type loggingSupervisor struct {
	supervisor.Holder
	log    *zap.Logger
	masker supervisor.Masker
}

// logged returns a loggingSupervisor for the actions of a service with the open configuration spec.
func (r *runner) logged(h supervisor.Holder, spec *service.Spec) loggingSupervisor {
	return loggingSupervisor{h, r.log.With(zap.String("service", filepath.Base(h.Dir))), resource.MaskerOf(spec)}
}

// Run implements resource.Holder. It does not log the arguments, which may contain secrets.
func (h loggingSupervisor) Run(ctx context.Context, timeout time.Duration, env []string,
	args ...string) (supervisor.Result, error) {
	defer expectWait(ctx, timeout)()
	res, err := h.Holder.Run(ctx, timeout, env, args...)
	if text := strings.TrimSpace(h.masker.Mask(res.Output)); text != "" && args[len(args)-1] != "meta-data" {
		h.log.Info("output of a resource action", zap.String("program", args[0]), zap.Int("exit", res.Exit),
			zap.String("output", text))
	}
	return res, err
}

// stop stops a service gracefully. f is the failure of its start, or nil if the start succeeded.
// unrun is the list that resource.Machine.Try returned with f.
func (r *runner) stop(ctx context.Context, h supervisor.Holder, l *reconcile.Local, f *service.Failure,
	unrun []string) *reconcile.Local {
	r.m.Thaw(ctx, &l.Spec)
	err := r.m.Stop(ctx, r.logged(h, &l.Spec), &l.Spec)
	next := r.end(ctx, h, l, f, false)
	if err == nil {
		return next
	}
	r.log.Warn("graceful stop of a service failed", zap.String("service", l.Spec.Name), zap.Error(err))
	if next == nil || next.Phase != service.Stopped {
		return next
	}

	lapsed := r.w.watchLease(l.Incarnation)
	next = r.retryStop(ctx, h, l, f, unrun)
	if next != nil && next.Phase == service.Stuck && lapsed() {
		// A supervisor without a lease kills its agents, so their failure does not show that anything is left.
		return r.kill(ctx, h, l)
	}
	return next
}

// retryStop runs the agents of a service again after its stop has failed and all its processes have
// exited. The arguments are those of stop.
func (r *runner) retryStop(ctx context.Context, h supervisor.Holder, l *reconcile.Local, f *service.Failure,
	unrun []string) *reconcile.Local {
	hctx, cancel := context.WithTimeout(ctx, holderTime)
	defer cancel()
	if err := h.Begin(hctx, r.supervisorCommand(h.Dir, l.Incarnation), nil); err != nil {
		if f == nil && !resource.Contained(&l.Spec) {
			return l.Left(&service.Failure{During: service.Stuck,
				Why: "a resource did not stop, and the stop cannot be retried: " + err.Error()})
		}
		return l.Ended(f)
	}
	remains := r.m.RemainsBut(ctx, r.logged(h, &l.Spec), &l.Spec, f == nil, unrun)
	next := r.end(ctx, h, l, f, false)
	if remains != nil && next != nil {
		return l.Left(remains)
	}
	return next
}

// kill stops a service immediately. It runs the service's agents afterward, because whatever they
// set up in the kernel or in another daemon survives the service's processes.
func (r *runner) kill(ctx context.Context, h supervisor.Holder, l *reconcile.Local) *reconcile.Local {
	r.m.Thaw(ctx, &l.Spec)
	next := r.end(ctx, h, l, nil, true)
	if next == nil || resource.Contained(&l.Spec) {
		return next
	}
	remains, err := r.cleanUpWithAgents(ctx, h, l)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		return l.Left(&service.Failure{During: service.Stuck, Why: "the service's resource agents cannot be run: " + err.Error()})
	case remains != nil:
		return l.Left(remains)
	case next.Phase != service.Stopped: // an agent's resource may have blocked an unmount
		return r.end(ctx, h, l, nil, true)
	}
	return next
}

// askTime limits the total run time of the agents of a killed service.
const askTime = time.Hour

// cleanUpWithAgents runs the agents of a killed service to clean up what is left. The node's lease has most
// likely expired, so the agents run under a separate supervisor with its own lease. The files of
// that supervisor and its lease are in the service's directory.
func (r *runner) cleanUpWithAgents(ctx context.Context, h supervisor.Holder,
	l *reconcile.Local) (remains *service.Failure, err error) {
	if err := os.MkdirAll(h.Dir, 0o700); err != nil {
		return nil, err
	}
	lease, err := leasefile.Open(supervisor.LeasePath(h.Dir))
	if err != nil {
		return nil, err
	}
	defer func() {
		lease.Set(0, 0)
		_ = lease.Close() // closing writes no data
	}()
	a := supervisor.Holder{Dir: filepath.Join(h.Dir, "ask")}
	if left, _ := a.End(ctx); len(left) > 0 { // from an earlier attempt; a supervisor that was killed is no obstacle
		return nil, fmt.Errorf("processes %v did not exit after SIGKILL", left)
	}
	lease.Set(l.Incarnation, r.w.clock.Now().Add(askTime))
	hctx, cancel := context.WithTimeout(ctx, holderTime)
	defer cancel()
	if err := a.Begin(hctx, r.supervisorCommand(a.Dir, l.Incarnation), nil); err != nil {
		return nil, err
	}

	if l.Phase == service.Stuck { // a failed stop still counts after the lease has expired
		remains = r.m.Remains(ctx, a, &l.Spec, true)
	} else {
		remains = r.m.Outlives(ctx, a, &l.Spec, l.Phase != service.Starting)
	}
	left, err := a.End(ctx)
	if err == nil && len(left) > 0 {
		err = fmt.Errorf("processes %v did not exit after SIGKILL", left)
	}
	return remains, err
}

// clearTime is how long a node tries to clean up the remains of a service before it reports the
// service as stuck, which gets the node fenced.
const clearTime = 10 * time.Second

// end kills the remaining processes of a service, cleans up, and verifies that nothing is left.
// late means that another node may own the service by now.
func (r *runner) end(ctx context.Context, h supervisor.Holder, l *reconcile.Local, f *service.Failure,
	late bool) *reconcile.Local {
	stuck := func(why string) *reconcile.Local { return l.Left(&service.Failure{During: service.Stuck, Why: why}) }
	left, err := h.End(ctx)
	if errors.Is(err, supervisor.ErrLost) && resource.Contained(&l.Spec) {
		left, err = h.Sweep(ctx)
	}
	switch {
	case ctx.Err() != nil:
		return nil
	case errors.Is(err, supervisor.ErrLost):
		return stuck(err.Error())
	case err != nil:
		return stuck("the service's processes cannot be killed: " + err.Error())
	case len(left) > 0:
		if late {
			// A process that waits for a volume without a path exits only after a forced detach has failed
			// its I/O. The next attempt checks the result.
			r.m.Clear(ctx, &l.Spec, true)
		}
		return stuck(fmt.Sprintf("processes %v did not exit after SIGKILL", left))
	}
	for end := r.w.clock.Now().Add(clearTime); ; {
		left := r.m.Clear(ctx, &l.Spec, late)
		if left == nil {
			return l.Ended(f)
		}
		if r.w.clock.Sleep(ctx, clearTime/20) != nil {
			return nil
		}
		if r.w.clock.Now() > end {
			return l.Left(left)
		}
	}
}
