// Package locks is the locks worker of a node. It runs Blockhouse's own lock manager
// (nativemanager.go). It also keeps the kernel's lock manager in sync with the cluster's
// lockspaces, in place of dlm_controld, so that gfs2 can be mounted with lock_dlm (driver.go). If
// the kernel's lock manager is missing or unusable, the worker reports the reason. The worker also
// serves locks to the distribution's LVM2 (lvm.go).
//
// Unlike the storage worker, this worker has no orphan time: locking stops when the node lease
// expires (SAFETY §2).
package locks

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// procs is the worker's GOMAXPROCS. Each lockspace runs on one processor at a time, and a lock
// costs a few microseconds. With additional idle processors, each message wakes a thread that looks
// for work and finds none. In a measurement with two processors, 256 clients got a third fewer
// locks.
const procs = 1

// Run runs the worker process. It returns when ctx is done or the control process requests a
// shutdown.
func Run(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot return to normal priority", zap.Error(err))
	}
	// A late worker gets its node evicted (SAFETY §5.1), so it runs above applications, but below the lease renewals.
	// The control process has reported it if the system does not allow that.
	if nice := cfg.Priority.Nice * 2 / 3; nice != 0 {
		_ = sched.Nice(nice)
	}
	if os.Getenv("GOMAXPROCS") == "" { // an administrator's setting takes precedence
		runtime.GOMAXPROCS(procs)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := newWorker(env.Real{}, cancel)
	return ipc.Run(ctx, cfg.RunDir, ipc.Locks, ipc.ListenOf(&cfg, ipc.Locks), w, func(ctx context.Context, srv *ipc.Server) error {
		w.port = newPort(ctx, w, cfg, log)
		defer w.port.close()
		var ours sync.WaitGroup
		defer ours.Wait()
		octx, end := context.WithCancel(ctx)
		defer end()
		installed := cfg.RunDir == config.Default().RunDir // true for at most one node of a machine
		names := &initiators{w: w, srv: srv, root: "/", watching: installed}
		ours.Go(func() {
			o := &nativeManager{w: w, srv: srv, names: names, cfg: cfg, log: log.Named("dlm")}
			if err := o.run(octx); err != nil && octx.Err() == nil {
				log.Error("cluster lock manager failed; only kernel DLM locks are available on this node", zap.Error(err))
			}
		})

		if installed {
			ours.Go(func() { repeatBootLogins(octx, w, cfg, log) })
		}
		ours.Go(func() { names.run(octx, log) })
		b := &foreignDisks{w: w, srv: srv, names: names}
		ours.Go(func() { (&lvm{w: w, foreign: b, cfg: cfg, log: log.Named("lvm")}).run(octx) })

		d := &driver{w: w, srv: srv, foreign: b, cfg: cfg, log: log}
		if err := d.run(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		<-ctx.Done()
		return nil
	}, log)
}

type worker struct {
	clock env.Clock
	stop  context.CancelFunc
	port  *port

	mu     sync.Mutex
	kicks  []chan struct{} // signaled when the state or the lease has changed
	leases func(env.Boot)  // passes each lease to the own lock manager; nil until it runs
	leave  func()          // makes the own lock manager shut the worker down; nil until it runs
	state  ipc.State
	end    env.Boot
	open   uint64 // number of times that the gate has opened
	detail Detail
	native []string         // the lockspaces that Blockhouse's own lock manager is recovering
	page   *leasefile.Lease // lease file for the next worker process
}

// Detail is the Report.Detail of the locks worker.
type Detail struct {
	// Kernel is the reason why the worker does not drive the kernel's lock manager, or "" if it
	// does.
	Kernel string                   `json:"kernel,omitempty"`
	Spaces map[string]control.Local `json:"spaces,omitempty"`
	// Unmounts counts unmounts. The change makes the control process report this node's mounts to
	// the cluster immediately.
	Unmounts int `json:"unmounts,omitempty"`
	ipc.LockRecoveries
}

func newWorker(clock env.Clock, stop context.CancelFunc) *worker {
	return &worker{clock: clock, stop: stop}
}

// changes returns a channel that is signaled when the worker's state or lease has changed.
func (w *worker) changes() <-chan struct{} {
	c := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kicks = append(w.kicks, c)
	return c
}

func (w *worker) wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wakeLocked()
}

// wakeLocked is like wake, but the caller must hold w.mu.
func (w *worker) wakeLocked() {
	for _, c := range w.kicks {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// awaitMembership waits until this node is a member.
func (w *worker) awaitMembership(ctx context.Context, news <-chan struct{}) (ipc.State, error) {
	for {
		if s, _ := w.latest(); s.Incarnation != 0 {
			return s, nil
		}
		select {
		case <-news:
		case <-ctx.Done():
			return ipc.State{}, ctx.Err()
		}
	}
}

func (w *worker) OnState(s ipc.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Incarnation != w.state.Incarnation {
		w.end = 0
	}
	w.state = s
	w.write()
	w.wakeLocked()
}

func (w *worker) OnLease(l ipc.Lease, ready bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !ready || l.End <= w.end {
		return
	}
	if now := w.clock.Now(); w.end <= now && now < l.End {
		w.open++
		w.wakeLocked()
	}
	w.end = l.End
	w.write()
	if w.leases != nil {
		w.leases(w.end)
	}
}

// subscribe registers two callbacks. The function leases is called with the lease expiry now and
// after each extension, and leave is called when a shutdown is requested.
func (w *worker) subscribe(leases func(env.Boot), leave func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leases, w.leave = leases, leave
	if leases != nil {
		leases(w.end)
	}
}

// persistLease stores the lease in a file in the run directory, so that it outlives this process
// like the kernel's lockspaces do. Replacing the worker then makes those lockspaces stop neither
// earlier nor later. If resume is true, keep takes over the lease of the previous worker.
func (w *worker) persistLease(path string, resume bool) error {
	l, err := leasefile.Open(path)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if resume {
		w.end = max(w.end, l.End(w.state.Incarnation))
	}
	w.page = l
	w.write()
	return nil
}

func (w *worker) write() {
	if w.page != nil {
		w.page.Set(w.state.Incarnation, w.end)
	}
}

func (w *worker) OnShutdown() {
	w.mu.Lock()
	leave := w.leave
	w.mu.Unlock()
	if leave == nil {
		leave = w.stop
	}
	leave()
}

func (w *worker) Report(r *ipc.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.LeaseEnd, r.GateOpens, r.Gate = w.end, w.open, "shut"
	if w.clock.Now() < w.end {
		r.Gate = "serving"
	}
	d := w.detail
	d.Recovering = slices.Concat(recovering(d.Spaces), w.native)
	r.Detail, _ = json.Marshal(d)
}

// latest returns the latest state and the remaining duration of the node lease.
func (w *worker) latest() (ipc.State, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state, w.end.Sub(w.clock.Now())
}

func (w *worker) report(srv *ipc.Server, d Detail) {
	w.mu.Lock()
	w.detail = d
	w.mu.Unlock()
	srv.Changed()
}

// reportNative reports the lockspaces that Blockhouse's own lock manager is recovering, if they have changed.
func (w *worker) reportNative(srv *ipc.Server, names []string) {
	w.mu.Lock()
	changed := !slices.Equal(w.native, names)
	w.native = names
	w.mu.Unlock()
	if changed {
		srv.Changed()
	}
}

// recovering returns the sorted names of the lockspaces whose latest start has not ended with a complete recovery.
func recovering(spaces map[string]control.Local) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(spaces)), func(name string) bool {
		return spaces[name].Seq == 0 || spaces[name].Over
	})
}

// view converts a state to the View that dlm/control needs. The argument where may be nil if the
// caller needs no addresses.
func view(where *addrCache, s ipc.State, leased bool) (control.View, error) {
	v := control.View{Node: s.Node, Incarnation: s.Incarnation, Leased: leased, Members: map[string]control.Member{},
		EvictedLeases: map[control.Evicted]time.Duration{}}
	var ms members.State
	if err := json.Unmarshal(s.Members, &ms); err != nil {
		return v, fmt.Errorf("decode the cluster members: %w", err)
	}
	for _, r := range ms.Members {
		if !r.Active() {
			v.EvictedLeases[control.Evicted{Node: r.Name, Incarnation: r.Incarnation}] = r.Lease
			continue
		}
		a := netip.IPv4Unspecified()
		if where != nil {
			var err error
			if a, err = where.find(r.Addresses.Raft); err != nil {
				return v, fmt.Errorf("resolve the address of node %s: %w", r.Name, err)
			}
		}
		v.Members[r.Name] = control.Member{ID: r.Index, Incarnation: r.Incarnation, Addr: a}
	}
	var ls lockspace.State
	if err := json.Unmarshal(s.Lockspaces, &ls); err != nil {
		return v, fmt.Errorf("decode the lockspaces: %w", err)
	}
	v.Spaces = ls.Spaces
	return v, nil
}
