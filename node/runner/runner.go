// Package runner is the worker of a node for services. It starts, checks and stops those that
// the log places on the node (service/keep says what is next), and tells the log how far it is.
// It has no orphan time: when the node lease is over, each service's holder ends it.
//
// What runs outlives it: the next worker reads what this one remembered.
//
// Only cmd/clusterd imports it.
package runner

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
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/sched"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/service/hold"
	"github.com/blockhouse-san/blockhouse/service/keep"
	"github.com/blockhouse-san/blockhouse/service/memory"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// Run is the worker process. It returns when ctx ends or control says so.
func Run(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot return to normal priority", zap.Error(err))
	}
	unix.Umask(0o022) // folders that are made for mounts are for everybody
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the own program: %w", err)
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
	m.MountGFS2 = func(ctx context.Context, device, dir, options string) error {
		host := &hostdisk.Host{Socket: cfg.Socket(), External: dlmc.ControldRuns()}
		return host.MountGFS2(ctx, device, dir, options)
	}
	return run(ctx, cfg.RunDir, m, func(dir string, incarnation uint64) *exec.Cmd {
		cmd := exec.Command(exe, "worker", "hold", dir, strconv.FormatUint(incarnation, 10))
		cmd.Stderr = os.Stderr // the journal, for the output of the service's daemons
		return cmd
	}, log)
}

// run is Run on a machine; holder gives the command of a new holder.
func run(ctx context.Context, runDir string, m *resource.Machine, holder func(string, uint64) *exec.Cmd, log *zap.Logger) error {
	dir := memory.Dir(runDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("worker for services: %w", err)
	}
	boot, err := env.BootID()
	if err != nil {
		return err
	}
	mem, err := memory.Read(dir, boot)
	if err != nil {
		return err
	}
	lease, err := leasefile.Open(hold.LeasePath(dir))
	if err != nil {
		return err
	}
	defer func() { _ = lease.Close() }() // the process ends with it

	w := &worker{clock: env.Real{}, kick: make(chan struct{}, 1), lease: lease}
	return link.Run(ctx, runDir, link.Services, w, func(ctx context.Context, srv *link.Server) error {
		r := &runner{w: w, srv: srv, dir: dir, boot: boot, mem: mem, m: m, holder: holder, log: log,
			busy: map[string]*work{}, saying: map[string]bool{}, looked: map[string]env.Boot{},
			stopAsked: map[string]env.Boot{}, toResume: map[string]*service.Spec{}, unrun: map[string][]string{},
			degraded: map[string]string{}, ended: make(chan *work), said: make(chan string)}
		for _, l := range mem { // release 0.2.0 kept the secrets of stopped services
			r.unsaved = r.unsaved || !l.Lives() && secret.InClear(&l.Spec)
		}
		return r.run(ctx)
	}, log)
}

// worker is what control speaks to.
type worker struct {
	clock env.Clock
	kick  chan struct{} // something that it was told is new

	mu     sync.Mutex
	state  link.State
	end    env.Boot
	opens  uint64
	leaves bool             // the node's part ends: what runs here is to stop
	lease  *leasefile.Lease // as holders see it, and the next worker
	detail Detail
}

// Detail is what this worker reports beside its gate.
type Detail struct {
	Services map[string]service.Phase `json:"services,omitempty"` // that may run here
	link.ServiceWarnings
}

func (w *worker) wake() {
	select {
	case w.kick <- struct{}{}:
	default:
	}
}

// OnState implements link.Handler.
func (w *worker) OnState(s link.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Incarnation != w.state.Incarnation {
		w.end = w.lease.End(s.Incarnation) // of a worker before this one, or none
		w.lease.Set(s.Incarnation, w.end)
	}
	w.state = s
	w.wake()
}

// OnLease implements link.Handler.
func (w *worker) OnLease(l link.Lease, ready bool) {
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

// OnShutdown implements link.Handler.
func (w *worker) OnShutdown() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaves = true
	w.wake()
}

// Report implements link.Handler.
func (w *worker) Report(r *link.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.LeaseEnd, r.GateOpens, r.Gate = w.end, w.opens, "shut"
	if w.clock.Now() < w.end {
		r.Gate = "serving"
	}
	r.Detail, _ = json.Marshal(w.detail) // strings in maps: it cannot fail
}

// view returns the state that service/keep needs, and the key of the secrets in that state.
func (w *worker) view() (keep.View, seal.Key, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	v := keep.View{Node: w.state.Node, Incarnation: w.state.Incarnation, Leased: w.clock.Now() < w.end, Leaves: w.leaves}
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

// runner does what service/keep says.
type runner struct {
	w      *worker
	srv    *link.Server
	dir    string
	boot   string // of the kernel
	m      *resource.Machine
	holder func(dir string, incarnation uint64) *exec.Cmd
	log    *zap.Logger

	mem     map[string]*keep.Local
	unsaved bool                // something in mem is not on the disk
	busy    map[string]*work    // by service
	saying  map[string]bool     // services of which something is on its way to the log
	looked  map[string]env.Boot // when each was checked last
	// stopAsked is since when each service has been waiting for its dependents to stop.
	stopAsked map[string]env.Boot
	// toResume has, by service, the resources that an edit has yet to start. A new worker does not
	// know them, and restarts the whole service.
	toResume map[string]*service.Spec
	// degraded has work.degraded of each service whose last check found something.
	degraded map[string]string
	// unrun has work.unrun of each stuck service, for the repetition of its stop.
	unrun map[string][]string
	ended chan *work
	said  chan string
	wg    sync.WaitGroup
}

// pause is how long nothing is done at most: leases end without a word.
const pause = 100 * time.Millisecond

func (r *runner) run(ctx context.Context) error {
	tick := time.NewTicker(pause)
	defer tick.Stop()
	defer r.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for {
		if left, err := r.step(ctx); left || err != nil {
			return err
		}
		select {
		case x := <-r.ended:
			r.done(x)
			for more := true; more; { // a write is for all that have ended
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
		case n := <-r.said:
			delete(r.saying, n)
		case <-r.w.kick:
		case <-tick.C:
		case <-ctx.Done():
			return nil // what runs goes on within the lease, and the next worker adopts it
		}
	}
}

// note changes what is known of a service. Nothing is built on it before it is saved.
func (r *runner) note(name string, l *keep.Local) { r.mem[name], r.unsaved = l, true }

// save writes what was noted, and tells control.
func (r *runner) save() error {
	if !r.unsaved {
		return nil
	}
	if err := memory.Write(r.dir, r.boot, forStateFile(r.mem)); err != nil {
		return err
	}
	r.unsaved = false
	phases := map[string]service.Phase{}
	for n, l := range r.mem {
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

// step begins what is next with every service. left: the node leaves, nothing runs here any more, and
// the log knows that, or nobody can tell it.
func (r *runner) step(ctx context.Context) (left bool, err error) {
	v, key, err := r.w.view()
	if err != nil {
		return false, err
	}
	if v.Node == "" && !v.Leaves {
		return false, nil // nothing is known yet; holders look at the lease by themselves
	}
	r.openSecrets(v, key)
	steps := keep.Next(v, r.mem)
	var begun []*work
	for _, s := range steps {
		if s.Say != nil && !r.saying[s.Name] {
			r.say(ctx, s)
		}
		x := r.busy[s.Name]
		switch {
		case s.Do == keep.Nothing, r.needsLockedSecrets(s):
		case x == nil && s.Do == keep.Stop && r.waitsForDependents(v, s.Name):
		case x == nil:
			if x := r.begin(v, s); s.As != nil {
				begun = append(begun, x)
			} else {
				r.do(ctx, x)
			}
		case s.Do == keep.Kill && x.do != keep.Kill, s.Do == keep.Stop && (x.do == keep.Start || x.do == check):
			x.cancel() // it follows when this has been given up
		}
	}
	if err := r.save(); err != nil {
		return false, err
	}
	for _, x := range begun {
		r.do(ctx, x)
	}
	r.check(ctx, v)
	return v.Leaves && len(r.busy) == 0 && (len(steps) == 0 || !v.Leased && !r.lives()), nil
}

// planTime is how long the leader may take to order the stop of a service's dependents.
const planTime = 10 * time.Second

// waitsForDependents reports whether the stop of a service must wait for services that require it.
func (r *runner) waitsForDependents(v keep.View, name string) bool {
	if v.Leaves || r.mem[name].Phase == service.Stuck {
		return false
	}
	var limit time.Duration
	for _, d := range keep.Dependents(v, name) {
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

// lives tells whether something of a service may be here.
func (r *runner) lives() bool {
	for _, l := range r.mem {
		if l.Lives() {
			return true
		}
	}
	return false
}

// say tells the log how far a service is.
func (r *runner) say(ctx context.Context, s keep.Step) {
	r.saying[s.Name] = true
	if f := s.Say.Failure; f != nil { // such as a long list of processes that do not end
		short := *f
		short.Why = service.Short(f.Why)
		s.Say.Failure = &short
	}
	r.wg.Go(func() {
		// The answer comes when the log has it; until the state here shows that, it is said again,
		// which changes nothing.
		_, err := r.srv.Request(ctx, link.ServiceReport, link.ServiceSaid{Report: *s.Say})
		if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot tell how far a service is", zap.String("service", s.Name), zap.Error(err))
		}
		_ = r.w.clock.Sleep(ctx, pause/2)
		select {
		case r.said <- s.Name:
		case <-ctx.Done():
		}
	})
}
