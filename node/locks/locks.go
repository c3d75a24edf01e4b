// Package locks is the locks worker of a node. It runs our own lock manager (own.go), and makes the
// kernel's follow the lockspaces of the cluster, in the place of dlm_controld, so that gfs2 mounts
// with lock_dlm (driver.go). Where the kernel has none, or none for us, it says why. It has no orphan
// time: locks stop with the node lease (SAFETY §2). A distribution's LVM2 gets its locks here, too (lvm.go).
//
// Only cmd/clusterd imports it.
package locks

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/sched"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// procs is how many processors the worker uses at a time. A lockspace is decided about by one, and a lock costs it
// some microseconds. With more of them idle, each message wakes a thread that looks for work and finds none:
// measured on two processors, 256 clients got a third fewer locks.
const procs = 1

// Run is the worker process. It returns when ctx ends or control says so.
func Run(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	if err := sched.Normal(); err != nil {
		log.Warn("cannot return to normal priority", zap.Error(err))
	}
	if os.Getenv("GOMAXPROCS") == "" { // else the administrator has said it
		runtime.GOMAXPROCS(procs)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := newWorker(env.Real{}, cancel)
	return link.Run(ctx, cfg.RunDir, link.Locks, w, func(ctx context.Context, srv *link.Server) error {
		w.port = newPort(ctx, w, cfg, log)
		defer w.port.close()
		var ours sync.WaitGroup
		defer ours.Wait()
		octx, end := context.WithCancel(ctx)
		defer end()
		ours.Go(func() {
			o := &own{w: w, srv: srv, cfg: cfg, log: log.Named("dlm")}
			if err := o.run(octx); err != nil && octx.Err() == nil {
				log.Error("this node has no cluster locks but the kernel's", zap.Error(err))
			}
		})

		b := &beyond{w: w, srv: srv}
		ours.Go(func() { (&lvm{w: w, beyond: b, cfg: cfg, log: log.Named("lvm")}).run(octx) })

		d := &driver{w: w, srv: srv, beyond: b, cfg: cfg, log: log}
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
	kicks  []chan struct{} // something that it was told is new
	leases func(env.Boot)  // our own lock manager hears of each lease; nil: not yet
	leave  func()          // and of the worker's planned end, which it brings about; nil: likewise
	state  link.State
	end    env.Boot
	open   uint64 // openings so far
	detail Detail
	page   *leasefile.Lease // for who comes after us
}

// Detail is what this worker reports beside its gate.
type Detail struct {
	// Kernel says why the kernel's lock manager is not driven; "" it is.
	Kernel string                   `json:"kernel,omitempty"`
	Spaces map[string]control.Local `json:"spaces,omitempty"`
	// Unmounts counts them, so that control tells the cluster at once what is mounted.
	Unmounts int `json:"unmounts,omitempty"`
}

func newWorker(clock env.Clock, stop context.CancelFunc) *worker {
	return &worker{clock: clock, stop: stop}
}

// news gives a channel that has a value when something that the worker was told is new.
func (w *worker) news() <-chan struct{} {
	c := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kicks = append(w.kicks, c)
	return c
}

func (w *worker) wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tell()
}

// tell is wake for who holds w.mu.
func (w *worker) tell() {
	for _, c := range w.kicks {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// admitted waits until this node is a member.
func (w *worker) admitted(ctx context.Context, news <-chan struct{}) (link.State, error) {
	for {
		if s, _ := w.told(); s.Incarnation != 0 {
			return s, nil
		}
		select {
		case <-news:
		case <-ctx.Done():
			return link.State{}, ctx.Err()
		}
	}
}

func (w *worker) OnState(s link.State) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Incarnation != w.state.Incarnation {
		w.end = 0
	}
	w.state = s
	w.write()
	w.tell()
}

func (w *worker) OnLease(l link.Lease, ready bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !ready || l.End <= w.end {
		return
	}
	if now := w.clock.Now(); w.end <= now && now < l.End {
		w.open++
		w.tell()
	}
	w.end = l.End
	w.write()
	if w.leases != nil {
		w.leases(w.end)
	}
}

// hear has leases told of the lease, now and whenever it is longer, and leave of the worker's planned end.
func (w *worker) hear(leases func(env.Boot), leave func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.leases, w.leave = leases, leave; leases != nil {
		leases(w.end)
	}
}

// keep makes the lease outlive this process in a file of the run folder, so that the kernel's
// lockspaces, which go on as well, stop neither sooner nor later because a worker was
// replaced. With resume it goes on from the worker before.
func (w *worker) keep(path string, resume bool) error {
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

func (w *worker) Report(r *link.Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.LeaseEnd, r.GateOpens, r.Gate = w.end, w.open, "shut"
	if w.clock.Now() < w.end {
		r.Gate = "serving"
	}
	r.Detail, _ = json.Marshal(w.detail)
}

// told is the newest state, and how long the node lease runs.
func (w *worker) told() (link.State, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state, w.end.Sub(w.clock.Now())
}

func (w *worker) report(srv *link.Server, d Detail) {
	w.mu.Lock()
	w.detail = d
	w.mu.Unlock()
	srv.Changed()
}

// view is what dlm/control needs of a state; where is nil for who needs no addresses.
func view(where *places, s link.State, leased bool) (control.View, error) {
	v := control.View{Node: s.Node, Incarnation: s.Incarnation, Leased: leased, Members: map[string]control.Member{},
		EvictedLeases: map[control.Evicted]time.Duration{}}
	var ms members.State
	if err := json.Unmarshal(s.Members, &ms); err != nil {
		return v, fmt.Errorf("read the members: %w", err)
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
				return v, fmt.Errorf("where is %s: %w", r.Name, err)
			}
		}
		v.Members[r.Name] = control.Member{ID: r.Index, Incarnation: r.Incarnation, Addr: a}
	}
	var ls lockspace.State
	if len(s.Lockspaces) > 0 { // a control of before has none
		if err := json.Unmarshal(s.Lockspaces, &ls); err != nil {
			return v, fmt.Errorf("read the lockspaces: %w", err)
		}
	}
	v.Spaces = ls.Spaces
	return v, nil
}
