// Package services is a node's services worker. It starts, checks and stops the services that are
// placed on the node, as decided by service/reconcile, and reports their phases to the Raft log. This
// worker has no orphan time. When the node lease expires, each service's supervisor kills the
// service.
//
// Services outlive the worker. The next worker adopts them by reading the state file.
package services

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
	"github.com/blockhouse-san/blockhouse/service/statefile"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// Run is the main function of the worker process. It returns when ctx is done or the control
// process requests a shutdown.
func Run(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot reset the scheduling priority to normal", zap.Error(err))
	}
	unix.Umask(0o022) // mount points must be accessible to all users
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the path of the clusterd binary: %w", err)
	}
	d, err := newDisks(cfg, log)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { d.maintain(ctx, log) })
	m := resource.Here()
	m.Disks, m.Log = d, log.Warn
	m.FileServers = &fileServers{exe: exe, log: log, disks: d, servers: map[nashost.Instance]fileServer{}}
	m.MountGFS2 = func(ctx context.Context, device, dir, options string) error {
		host := &hostdisk.Host{Socket: cfg.Socket(), External: dlmc.ControldRuns()}
		return host.MountGFS2(ctx, device, dir, options)
	}
	return runWith(ctx, cfg.RunDir, m, func(dir string, incarnation uint64) *exec.Cmd {
		// Standard error is the journal, which receives the output of the service's daemons.
		return run.Program{Args: []string{exe, "worker", "hold", dir, strconv.FormatUint(incarnation, 10)},
			Stderr: os.Stderr}.Command()
	}, log)
}

// run implements Run for a given resource.Machine. holder returns the command that starts a new
// supervisor.
func runWith(ctx context.Context, runDir string, m *resource.Machine, holder func(string, uint64) *exec.Cmd,
	log *zap.Logger) error {
	dir := statefile.Dir(runDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("services worker: %w", err)
	}
	boot, err := env.BootID()
	if err != nil {
		return err
	}
	mem, err := statefile.Read(dir, boot)
	if err != nil {
		return err
	}
	lease, err := leasefile.Open(supervisor.LeasePath(dir))
	if err != nil {
		return err
	}
	defer func() { _ = lease.Close() }() // the process is about to exit

	w := &worker{clock: env.Real{}, kick: make(chan struct{}, 1), lease: lease}
	w.detail.Filesystems = map[string][]ipc.FilesystemSpace{}
	w.detail.FailedAttempts = map[string]int{}
	return ipc.Run(ctx, runDir, ipc.Services, ipc.WorkerListen{}, w, func(ctx context.Context, srv *ipc.Server) error {
		m.Databases, m.Owns = databases{w, srv}, w.owns
		m.RotatesLogs = func() bool { return w.latest().Format >= clusterformat.RotatedLogs }
		defer m.Close()
		r := &runner{w: w, srv: srv, dir: dir, boot: boot, local: mem, m: m, supervisorCommand: holder, log: log,
			busy: map[string]*work{}, reporting: map[string]bool{}, lastCheck: map[string]env.Boot{},
			stopAsked: map[string]env.Boot{}, toResume: map[string]*service.Spec{}, unrun: map[string][]string{},
			degraded: map[string]string{}, ended: make(chan *work), reported: make(chan string)}
		r.maskOldSecrets()
		return r.run(ctx)
	}, log)
}

// worker handles the messages from the control process.
type worker struct {
	clock env.Clock
	kick  chan struct{} // signals new input from the control process

	mu           sync.Mutex
	state        ipc.State
	end          env.Boot
	opens        uint64
	shuttingDown bool             // the node is shutting down, so its services must stop
	lease        *leasefile.Lease // shared with the supervisors and the next worker
	detail       Detail
}

// Detail is what this worker reports in addition to the state of its gate.
type Detail struct {
	Services map[string]service.Phase `json:"services,omitempty"` // services that may be active here
	ipc.ServiceWarnings
	ipc.ServiceSpace
	ipc.ServiceAttempts
}

func (w *worker) wake() {
	select {
	case w.kick <- struct{}{}:
	default:
	}
}

// OnState implements ipc.Handler.
func (w *worker) OnState(s ipc.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Incarnation != w.state.Incarnation {
		w.end = w.lease.End(s.Incarnation) // the lease that a previous worker stored, if any
		w.lease.Set(s.Incarnation, w.end)
	}
	w.state = s
	w.wake()
}

// OnLease implements ipc.Handler.
func (w *worker) OnLease(l ipc.Lease, ready bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !ready || l.End <= w.end {
		return
	}
	if now := w.clock.Now(); w.end <= now && now < l.End {
		w.opens++
		w.wake()
	}
	w.end = l.End
	w.lease.Set(w.state.Incarnation, w.end)
}

// watchLease returns a function that reports whether the supervisors of an incarnation have been without
// a lease at any time since the call of watchLease.
func (w *worker) watchLease(incarnation uint64) (lapsed func() bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	opens := w.opens
	return func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.opens != opens || w.clock.Now() >= w.lease.End(incarnation)
	}
}

// OnShutdown implements ipc.Handler.
func (w *worker) OnShutdown() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.shuttingDown = true
	w.wake()
}

// Report implements ipc.Handler.
func (w *worker) Report(r *ipc.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.LeaseEnd, r.GateOpens, r.Gate = w.end, w.opens, "shut"
	if w.clock.Now() < w.end {
		r.Gate = "serving"
	}
	r.Detail, _ = json.Marshal(w.detail) // maps of strings and numbers always marshal
}

// view returns the state that service/reconcile needs, and the key of the secrets in that state.
func (w *worker) view() (reconcile.View, seal.Key, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	v := reconcile.View{Node: w.state.Node, Incarnation: w.state.Incarnation, Leased: w.clock.Now() < w.end,
		Leaves: w.shuttingDown}
	if len(w.state.Services) == 0 {
		return v, w.state.SealingKey, nil
	}
	var s service.State
	if err := json.Unmarshal(w.state.Services, &s); err != nil {
		return v, nil, fmt.Errorf("read the services: %w", err)
	}
	v.Services = s.Services
	return v, w.state.SealingKey, nil
}

// owns implements resource.Machine.Owns.
func (w *worker) owns(name string) bool {
	v, _, _ := w.view() // the runner exits if the state cannot be read
	s := v.Services[name]
	return v.Leased && s != nil && !s.Frozen && s.Owner != nil && s.Owner.Node == v.Node && s.Owner.Incarnation == v.Incarnation
}

// runner executes the steps that service/reconcile returns.
type runner struct {
	w                 *worker
	srv               *ipc.Server
	dir               string
	boot              string // the kernel's boot ID
	m                 *resource.Machine
	supervisorCommand func(dir string, incarnation uint64) *exec.Cmd
	log               *zap.Logger

	local     map[string]*reconcile.Local
	unsaved   bool                // mem has changes that are not on disk
	busy      map[string]*work    // by service
	reporting map[string]bool     // services with a report in flight
	lastCheck map[string]env.Boot // when each service was last checked
	// addressesChecked is when the runner last looked for missing addresses.
	addressesChecked env.Boot
	// stopAsked is the time at which each service began to wait for its dependents to stop.
	stopAsked map[string]env.Boot
	// toResume has, by service, the resources that an edit has yet to start. A new worker does not
	// know them, and restarts the whole service.
	toResume map[string]*service.Spec
	// degraded has work.degraded of each service whose last check found something.
	degraded map[string]string
	// unrun has work.unrun of each stuck service, for use when its stop is retried.
	unrun    map[string][]string
	ended    chan *work
	reported chan string
	wg       sync.WaitGroup
}

// pause is the longest interval between two steps. The runner must poll, because no message
// announces that a lease has expired.
const pause = 100 * time.Millisecond

func (r *runner) run(ctx context.Context) error {
	tick := time.NewTicker(pause)
	defer tick.Stop()
	defer r.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.wg.Go(func() { r.thawOverdue(ctx) })
	if f, ok := r.m.FileServers.(*fileServers); ok {
		f.w, f.srv = r.w, r.srv
		r.wg.Go(func() { f.recordServers(ctx) })
		r.wg.Go(func() { f.follow(ctx) })
		r.wg.Go(func() { f.followVersions(ctx) })
	}
	for {
		if left, err := r.step(ctx); left || err != nil {
			return err
		}
		select {
		case x := <-r.ended:
			r.done(x)
			for more := true; more; { // batch all finished work into one write
				select {
				case x := <-r.ended:
					r.done(x)
				default:
					more = false
				}
			}
			if err := r.save(); err != nil {
				return err
			}
		case n := <-r.reported:
			delete(r.reporting, n)
		case <-r.w.kick:
		case <-tick.C:
		case <-ctx.Done():
			return nil // services keep running within the lease, and the next worker adopts them
		}
	}
}

// setLocal updates the local state of a service. No action may rely on the change until it is saved.
func (r *runner) setLocal(name string, l *reconcile.Local) { r.local[name], r.unsaved = l, true }

// save writes the changed local state to disk and notifies the control process.
func (r *runner) save() error {
	if !r.unsaved {
		return nil
	}
	if err := statefile.Write(r.dir, r.boot, forStateFile(r.local)); err != nil {
		return err
	}
	r.unsaved = false
	phases := map[string]service.Phase{}
	for n, l := range r.local {
		if l.Lives() {
			phases[n] = l.Phase
		}
	}
	r.w.mu.Lock()
	r.w.detail.Services = phases
	r.w.mu.Unlock()
	r.srv.Changed()
	return nil
}

// step begins the next action for every service. left is true if the node is shutting down, no
// service is active on it, and the node has either reported that or can no longer report it.
func (r *runner) step(ctx context.Context) (left bool, err error) {
	v, key, err := r.w.view()
	if err != nil {
		return false, err
	}
	// Without a state, the services keep running under the lease of the previous worker. After that lease, they
	// must be cleaned up, because an evicted node is admitted and gets a state only when no service is left.
	if v.Node == "" && !v.Leaves && !r.mayCleanUp() {
		return false, nil
	}
	r.openSecrets(v, key)
	steps := reconcile.Next(v, r.local)
	var begun []*work
	for _, s := range steps {
		if s.Say != nil && !r.reporting[s.Name] {
			r.report(ctx, s)
		}
		x := r.busy[s.Name]
		switch {
		case s.Do == reconcile.Nothing, r.needsLockedSecrets(s):
		case x == nil && s.Do == reconcile.Stop && r.waitsForDependents(v, s.Name):
		case x == nil:
			x = r.begin(v, s)
			if s.As != nil {
				begun = append(begun, x)
			} else {
				r.do(ctx, x)
			}
		case s.Do == reconcile.Kill && x.do != reconcile.Kill, s.Do == reconcile.Stop && (x.do == reconcile.Start ||
			x.do == check):
			x.cancel() // the stop or kill begins once this work has been aborted
		}
	}
	r.markHungStops(steps)
	if err := r.save(); err != nil {
		return false, err
	}
	for _, x := range begun {
		r.do(ctx, x)
	}
	r.check(ctx, v)
	return v.Leaves && len(r.busy) == 0 && (len(steps) == 0 || !v.Leased && !r.anyActive()), nil
}

// planTime is how long the leader may take to order the stop of a service's dependents.
const planTime = 10 * time.Second

// waitsForDependents reports whether the stop of a service must wait for services that require it.
func (r *runner) waitsForDependents(v reconcile.View, name string) bool {
	if v.Leaves || r.local[name].Phase == service.Stuck {
		return false
	}
	var limit time.Duration
	for _, d := range reconcile.Dependents(v, name) {
		if d.Owner.Stop != "" && d.Owner.Node == v.Node {
			return true // this runner limits that stop by its progress
		}
		limit += planTime
		if d.Owner.Stop != "" {
			limit += resource.StopTime(d.InUse())
		}
	}
	if _, waiting := r.stopAsked[name]; !waiting {
		r.stopAsked[name] = r.w.clock.Now()
	}
	return r.w.clock.Now().Sub(r.stopAsked[name]) < limit
}

// anyActive reports whether any service may still be active on this node.
func (r *runner) anyActive() bool {
	for _, l := range r.local {
		if l.Lives() {
			return true
		}
	}
	return false
}

// mayCleanUp reports whether a worker without a state has services to clean up, and is able to. None of them
// may have a lease, or need the secrets that only a state can open.
func (r *runner) mayCleanUp() bool {
	for _, l := range r.local {
		if l.Lives() && (r.w.clock.Now() < r.w.lease.End(l.Incarnation) || secret.Locked(&l.Spec) && !resource.Contained(&l.Spec)) {
			return false
		}
	}
	return r.anyActive()
}

// report reports the phase of a service to the Raft log in the background.
func (r *runner) report(ctx context.Context, s reconcile.Step) {
	r.reporting[s.Name] = true
	if f := s.Say.Failure; f != nil { // the reason may be too long, such as a list of surviving processes
		short := *f
		short.Why = service.Short(f.Why)
		s.Say.Failure = &short
	}
	r.wg.Go(func() {
		// The reply arrives when the report is committed. The report is repeated until the local
		// view of the cluster state reflects it, which is harmless.
		_, err := r.srv.Request(ctx, ipc.ServiceReport, ipc.ServiceReportBody{Report: *s.Say})
		if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot report a service's state to the leader", zap.String("service", s.Name), zap.Error(err))
		}
		_ = r.w.clock.Sleep(ctx, pause/2)
		select {
		case r.reported <- s.Name:
		case <-ctx.Done():
		}
	})
}
