package locks

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/dlm/plock"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// driver keeps the kernel's lock manager (kernel.go) in sync with the cluster's lockspaces. The
// engine (dlm/control) decides the next step, and the driver proposes the engine's requests to the
// Raft log.
type driver struct {
	mounting mountsInProgress
	claims   mountClaims

	w       *worker
	srv     *ipc.Server
	foreign *foreignDisks
	cfg     config.Config
	log     *zap.Logger
	k       *kernel

	kick      <-chan struct{} // signaled when the state or the lease has changed
	e         *control.Engine
	proposals proposals
	plocks    *plock.Service
	where     *addrCache
	ids       map[string]uint32 // IDs of the local lockspaces, by name
	epochs    map[string]uint64 // change in which each lockspace's POSIX locks run; 0 if stopped
	notes     logBuffer

	keeperGone <-chan struct{} // closed when the keeper's relay has ended; nil without a relay

	unmounts int
	heard    uint64 // the incarnation for which reportForeignDisks has run
}

// run drives the kernel's lock manager until ctx is done. It returns nil early if there is none to
// drive.
func (d *driver) run(ctx context.Context) error {
	d.kick = d.w.changes()
	first, err := d.w.awaitMembership(ctx, d.kick)
	if err != nil {
		return err
	}
	d.k = &kernel{w: d.w, srv: d.srv, cfg: d.cfg, log: d.log}
	if d.e, err = d.k.takeControl(ctx, first); err == nil {
		defer d.k.close()
		d.plocks, err = d.openPlocks(ctx, first)
	}
	if errors.Is(err, kctl.ErrNone) {
		d.log.Info("not managing the kernel DLM", zap.Error(err))
		d.w.report(d.srv, Detail{Kernel: err.Error()})
		return nil
	}
	if err != nil {
		return err
	}
	defer d.plocks.Close()
	pctx, forget := context.WithCancel(ctx)
	d.where = newAddrCache(pctx, d.w.wake)
	defer d.where.wait()
	defer forget()
	d.ids, d.epochs = map[string]uint32{}, map[string]uint64{}

	var tools sync.WaitGroup
	defer tools.Wait()
	tctx, stop := context.WithCancel(ctx)
	defer stop()
	tools.Go(func() {
		if err := dlmc.Serve(tctx, dlmTool{d}); err != nil {
			d.log.Error("cannot serve dlm_tool requests", zap.Error(err))
		}
	})
	// The end of ctx closes the source of the events, so drive may report it as an error.
	ended := d.drive(ctx)
	if ctx.Err() == nil {
		return ended
	}
	return d.stopAll()
}

// drive runs steps until ctx is done.
func (d *driver) drive(ctx context.Context) error {
	defer context.AfterFunc(ctx, d.k.close)()
	events, seen, failed := d.k.events(ctx)
	d.proposals = newProposals(d.srv, d.note)
	d.claims.w, d.claims.srv, d.claims.runDir = d.w, d.srv, d.cfg.RunDir
	d.proposals.joins = func(ctx context.Context, space string) error {
		if err := d.claims.take(ctx, space); err != nil {
			return err
		}
		return d.foreign.reportLockspace(ctx, space)
	}
	d.w.report(d.srv, Detail{Spaces: d.e.Spaces()}) // the lockspaces of the previous worker may not change for long
	d.log.Info("managing the kernel DLM")
	for {
		wait := d.step(ctx)
		d.reportForeignDisks(ctx)
		select {
		case x := <-events:
			if err := d.handleEvent(ctx, x); err != nil {
				return err
			}
			if err := seen(); err != nil {
				return err
			}
		case a := <-d.proposals.got:
			a.done = true
			if errors.Is(a.err, errMountRefused) {
				d.log.Warn("refusing a GFS2 mount", zap.String("lockspace", a.wish.Space), zap.Error(a.err))
				if err := d.e.Refuse(a.wish.Space); err != nil {
					return err
				}
			}
		case <-d.kick:
		case <-time.After(wait):
		case <-d.keeperGone: // the next worker starts a keeper, and finds the lockspaces that the kernel has stopped
			return errors.New("the connection to the DLM keeper process has ended")
		case err := <-failed:
			return err
		case <-ctx.Done():
			return nil
		}
	}
}

// reportForeignDisks reports the disks of the existing lockspaces, once per incarnation. This node
// may have joined those lockspaces under an earlier worker or in an earlier incarnation.
func (d *driver) reportForeignDisks(ctx context.Context) {
	s, _ := d.w.latest()
	if s.Incarnation == d.heard {
		return
	}
	d.heard = s.Incarnation
	for name := range d.e.Spaces() {
		go func() {
			for ctx.Err() == nil && d.foreign.reportLockspace(ctx, name) != nil {
				_ = d.w.clock.Sleep(ctx, time.Second)
			}
		}()
	}
}

// stopAll stops all lockspaces. If none exist, it releases the kernel's lock manager.
func (d *driver) stopAll() error {
	if _, _, err := d.e.Step(control.View{}); err != nil {
		return err
	}
	// The kernel may have a lockspace whose event is still queued.
	if inKernel, err := kctl.Lockspaces(); err != nil || len(inKernel)+len(d.e.Spaces()) > 0 {
		return err
	}
	return kctl.Release()
}

// handleEvent handles a kernel event.
func (d *driver) handleEvent(ctx context.Context, x kctl.Event) error {
	if d.mounting.observe(x) {
		d.note("%s: journal %d was checked during the mount", x.Space, x.Journal)
		return nil
	}
	switch x.Kind {
	case kctl.Mounted:
		d.note("%s: the filesystem is mounted", x.Space)
	case kctl.Opens:
		d.note("%s: the kernel is joining the lockspace", x.Space)
		d.claims.opened(x.Space)
		return d.e.Opened(x.Space)
	case kctl.Closes:
		d.note("%s: the kernel is leaving the lockspace", x.Space)
		return d.e.Closed(x.Space)
	case kctl.Replayed:
		d.note("%s: replay of journal %d finished on this node, success: %v", x.Space, x.Journal, x.Done)
		_, name, _ := strings.Cut(x.Space, ":")
		d.sendAsync(ctx, ipc.LocksReplayed, ipc.LockspaceRequest{Space: name, Journal: x.Journal, Done: x.Done})
	case kctl.Withdrawn:
		if _, name, _ := strings.Cut(x.Space, ":"); !slices.Contains(slices.Collect(maps.Keys(d.e.Spaces())), name) {
			return nil // no other host replays the journal of a mount without cluster locks
		}
		// The kernel hands the journal to the other nodes immediately, and they replay it while
		// writes from this host may still be in flight. Only fencing this host stops those writes
		// (SAFETY §5).
		why := "GFS2 has withdrawn from filesystem " + x.Space
		d.log.Error("requesting the eviction of this node; reboot it", zap.String("why", why))
		d.sendAsync(ctx, ipc.LocksLost, ipc.LockspaceRequest{Why: why})
	case kctl.Unmounted:
		d.unmounts++
		d.w.report(d.srv, Detail{Spaces: d.e.Spaces(), Unmounts: d.unmounts})
	}
	return nil
}

// sendAsync sends a request to the cluster without waiting for the result.
func (d *driver) sendAsync(ctx context.Context, kind string, b ipc.LockspaceRequest) {
	s, _ := d.w.latest()
	b.Incarnation = s.Incarnation
	go func() {
		if _, err := d.srv.Request(ctx, kind, b); err != nil && ctx.Err() == nil {
			d.log.Error("cannot send a report to the cluster", zap.String("what", kind), zap.Error(err))
		}
	}()
}

// step performs the actions that are possible now, and returns the delay until the next step.
func (d *driver) step(ctx context.Context) (wait time.Duration) {
	s, left := d.w.latest()
	v, verr := view(d.where, s, left > 0)
	if verr != nil { // lockspaces cannot start without a view, but can always stop
		v = control.View{}
	}
	v.Now = time.Duration(d.w.clock.Now())

	var wanted []control.Wish
	more, err := true, verr
	if verr == nil || left <= 0 {
		before := d.e.Spaces()
		var serr error
		wanted, more, serr = d.e.Step(v)
		err = errors.Join(verr, serr)
		after := d.e.Spaces()
		d.syncPlocks(v.Spaces, after)
		if !maps.EqualFunc(before, after, same) {
			for n, l := range after {
				d.logProgress(n, before[n], l)
			}
			d.w.report(d.srv, Detail{Spaces: after, Unmounts: d.unmounts})
		}
	}
	if err != nil {
		d.log.Error("cannot update the kernel DLM", zap.Error(err))
		more = true
	}
	d.proposals.request(ctx, s, wanted)
	switch {
	case err != nil:
		return 200 * time.Millisecond
	case more:
		return 5 * time.Millisecond
	case left > 0: // lockspaces must be stopped when the lease expires
		return left
	}
	return time.Second
}

// logProgress logs what a step has done to a lockspace.
func (d *driver) logProgress(name string, old, l control.Local) {
	switch {
	case l.Halted && !old.Halted && old.Seq != 0:
		d.note("%s: stopped, change %d is superseded", name, l.Seq)
	case !l.Halted && l.Seq != old.Seq:
		d.note("%s: started change %d with nodes %v", name, l.Seq, slices.Sorted(maps.Keys(l.Members)))
	}
	if l.Taken && !old.Taken {
		d.note("%s: the kernel has applied change %d", name, l.Seq)
	}
	if l.Over && !old.Over {
		d.note("%s: recovery for change %d is complete", name, l.Seq)
	}
}

func same(a, b control.Local) bool {
	return a.Seq == b.Seq && a.Halted == b.Halted && a.Taken == b.Taken && a.Over == b.Over && a.Joining == b.Joining &&
		a.Leaving == b.Leaving
}
