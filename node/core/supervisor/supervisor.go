package supervisor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Config holds what the supervisor needs from the control process.
type Config struct {
	Hello   ipc.ControlHello
	Kinds   []Kind // the workers that this node runs
	RunDir  string
	Binary  localnode.Binary
	Command func(ipc.Kind) *exec.Cmd // returns a command that has not been started
	Request func(ctx context.Context, k ipc.Kind, r ipc.Request) ipc.Reply
	Changed func() // called when a worker's report changes; must not block
	Clock   env.Clock
	Log     *zap.Logger
	// Configured is the configuration of the control process, with which the workers are compared.
	Configured *config.Config
}

// Workers keeps one worker process of each kind running and connected. It adopts workers that
// outlived the previous control process. It stops a worker only on Shutdown or to replace its
// binary (Kind.Replaced), so a restart of the control process does not affect I/O or locks.
type Workers struct {
	Config
	exits   *exitWatcher
	leaving atomic.Bool // Shutdown has begun
	started sync.Map    // by kind, the pid of the last worker that this process has started

	state *cell[ipc.State] // set only after the control process has caught up
	lease *cell[ipc.Lease]

	mu      sync.Mutex
	reports map[ipc.Kind]Report
	conns   map[ipc.Kind]*ipc.Control // connected workers only
	halt    context.CancelFunc        // stops Run, so that it does not restart workers during Shutdown
	ended   chan struct{}             // closed when Run has returned
}

// Report is the latest report of a worker.
type Report struct {
	ipc.Report
	At        env.Boot
	Connected bool

	detail *detail // Detail, decoded on first use
}

// detail caches the decoded Detail of a report.
type detail struct {
	once    sync.Once
	storage ipc.StorageDetail
	err     error
}

// New returns the supervisor of a node's workers. Run starts or adopts them.
func New(c Config) *Workers {
	return &Workers{Config: c, exits: newExitWatcher(c.Log),
		state: newCell[ipc.State](), lease: newCell[ipc.Lease](),
		reports: map[ipc.Kind]Report{}, conns: map[ipc.Kind]*ipc.Control{}}
}

// Run supervises the workers until ctx is done. The workers keep running afterwards.
func (w *Workers) Run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan struct{})
	defer close(ended)
	w.mu.Lock()
	if w.leaving.Load() { // Shutdown ran first and found nothing to halt
		w.mu.Unlock()
		return
	}
	w.halt, w.ended = cancel, ended
	w.mu.Unlock()
	var wg sync.WaitGroup
	for _, k := range w.Kinds {
		wg.Go(func() { w.supervise(ctx, k) })
	}
	wg.Wait()
	w.exits.wg.Wait()
}

// Report returns the latest report of a worker.
func (w *Workers) Report(k ipc.Kind) (Report, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r, ok := w.reports[k]
	return r, ok
}

func (w *Workers) supervise(ctx context.Context, kind Kind) {
	k := kind.Name
	log := w.Log.With(zap.String("worker", string(k)))
	if !w.needed(ctx, kind) {
		return
	}
	// A worker is replaced now or never, because only the longer lease of a restart covers the gap.
	if kind.Replaced && !kind.Busy(w.RunDir) {
		w.replace(ctx, k, log)
	}
	backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 5 * time.Second}
	for ctx.Err() == nil {
		c, err := w.connect(ctx, k, log)
		if errors.Is(err, ipc.ErrRefused) {
			// A newer control process exists. Its lock file should have prevented this process from
			// starting. In any case, this process must not control the worker.
			log.Error("worker refused the connection because it belongs to a newer control process", zap.Error(err))
			_ = w.Clock.Sleep(ctx, 5*time.Second)
			continue
		}
		if err != nil {
			if ctx.Err() == nil {
				log.Error("cannot start worker", zap.Error(err), zap.Duration("retry_in", backoff.Peek()))
			}
			_ = w.Clock.Sleep(ctx, backoff.Next())
			continue
		}
		began := w.Clock.Now()
		log.Info("connected to worker", zap.Int("pid", c.Hello.PID), zap.String("incarnation", c.Hello.Incarnation),
			zap.Bool("adopted", c.Hello.Highest != ipc.Stamp{}))
		if kind.ReportDeath {
			w.exits.watch(ctx, c.Hello)
		}
		err = w.serveConn(ctx, kind, c)
		w.mu.Lock()
		r := w.reports[k]
		r.Connected = false
		w.reports[k] = r
		delete(w.conns, k)
		w.mu.Unlock()
		if ctx.Err() == nil {
			log.Warn("connection to worker closed", zap.Error(err))
		}
		if w.Clock.Now().Sub(began) > 10*time.Second {
			backoff.Reset()
		} else {
			_ = w.Clock.Sleep(ctx, backoff.Next())
		}
	}
}

// needed waits until there is work for a kind of worker, or returns immediately if the previous
// control process left such a worker running. It returns false if ctx is done.
func (w *Workers) needed(ctx context.Context, kind Kind) bool {
	for kind.Needed != nil && !w.process(kind.Name).Alive() {
		st, gen, next := w.state.get()
		if gen != 0 && kind.Needed(st) {
			break
		}
		select {
		case <-next:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// connect connects to the worker. It starts a worker only if none is running, because additional
// processes would only delay a worker that is slow to start listening.
func (w *Workers) connect(ctx context.Context, k ipc.Kind, log *zap.Logger) (*ipc.Control, error) {
	var began *os.Process // the process that this call started
	var dead chan error   // receives its exit status
	late := time.After(5 * time.Second)
	for {
		c, err := ipc.Connect(ctx, ipc.Socket(w.RunDir, k), w.Hello)
		if errors.Is(err, ipc.ErrTooOld) { // the worker did not respond to CheckRunning
			return nil, tooOld([]string{string(k)})
		}
		if err == nil || errors.Is(err, ipc.ErrRefused) {
			return c, err
		}
		if dead == nil && !w.process(k).Alive() {
			if began, dead, err = w.start(k, log); err != nil {
				return nil, err
			}
		}
		select {
		case err := <-dead:
			return nil, fmt.Errorf("worker %s exited during startup: %w", k, errOrExit(err))
		case <-late:
			log.Warn("worker is running but not accepting connections yet", zap.Error(err))
		case <-ctx.Done():
			// Before its hello, the worker serves nothing and a shutdown would not find it, so kill
			// it.
			if began != nil {
				_ = began.Kill() // it may already have exited
				log.Debug("killed a worker that was still starting", zap.Error(<-dead))
			}
			return nil, ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// process returns the most recent worker process of a kind, which may have exited. If there has
// been none, it returns the zero Proc, which is not alive.
func (w *Workers) process(k ipc.Kind) ipc.Proc {
	p, _ := ipc.ReadPID(ipc.PIDFile(w.RunDir, string(k)))
	return p
}

// Old returns the workers that run a different binary than this process, or listen on previous addresses.
// A restart of the control process leaves them running, so that I/O and locks are not interrupted.
func (w *Workers) Old() (out []string) {
	for _, kind := range w.Kinds {
		if w.isOld(kind.Name) {
			out = append(out, string(kind.Name))
		}
	}
	return out
}

// runsOtherBinary reports whether p is alive and runs a different binary than this process.
func (w *Workers) runsOtherBinary(p ipc.Proc) bool {
	own, err := os.Stat(w.Binary.Running())
	if err != nil {
		return false
	}
	theirs, err := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID)) // works even if the file was replaced
	return err == nil && p.Alive() && !os.SameFile(own, theirs)
}

// replace stops a worker that runs a different binary, so that a worker with the current binary is
// started.
func (w *Workers) replace(ctx context.Context, k ipc.Kind, log *zap.Logger) {
	p := w.process(k)
	if !w.runsOtherBinary(p) {
		return
	}
	log.Info("replacing a worker that runs a different binary", zap.Int("pid", p.PID))
	if err := syscall.Kill(p.PID, syscall.SIGTERM); err != nil {
		log.Warn("cannot stop a worker that runs a different binary", zap.Error(err))
		return
	}
	for end := w.Clock.Now().Add(replaceTime); p.Alive() && w.Clock.Now() < end; {
		if w.Clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}

// replaceTime is how long an old worker may take to exit. If it is still running after that, it is
// adopted.
const replaceTime = 10 * time.Second

// start starts a new worker process. The returned channel receives its exit status.
func (w *Workers) start(k ipc.Kind, log *zap.Logger) (*os.Process, chan error, error) {
	cmd := w.Command(k)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // signals to the control process's group do not reach it
	if err := sched.Start(cmd); err != nil {
		return nil, nil, fmt.Errorf("start worker %s: %w", k, err)
	}
	w.started.Store(k, cmd.Process.Pid)
	log.Info("started worker", zap.Int("pid", cmd.Process.Pid))
	dead := make(chan error, 1)
	// A worker outlives the control process, so nothing can wait for this goroutine before the
	// process exits. The goroutine holds only the exit status.
	go func() { dead <- cmd.Wait() }()
	return cmd.Process, dead, nil
}

func errOrExit(err error) error {
	if err == nil {
		return errors.New("exit status 0")
	}
	return err
}

// serveConn sends states and leases to a worker and handles its requests until the connection is
// closed. It sends nothing before the state cell is set, because a newly started control process
// may send only hello until it has caught up with a leader (SAFETY §2).
func (w *Workers) serveConn(ctx context.Context, kind Kind, c *ipc.Control) error {
	k := kind.Name
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		defer cancel()
		w.push(ctx, kind.Sections, c)
	})
	w.mu.Lock()
	w.reports[k] = Report{Report: ipc.Report{WorkerHello: c.Hello}, At: w.Clock.Now(), Connected: true, detail: new(detail)}
	w.conns[k] = c
	w.mu.Unlock()
	return c.Run(func(r ipc.Report) {
		w.mu.Lock()
		old := w.reports[k]
		now := Report{Report: r, At: w.Clock.Now(), Connected: true, detail: old.detail}
		if !bytes.Equal(old.Detail, r.Detail) {
			now.detail = new(detail)
		}
		w.reports[k] = now
		w.mu.Unlock()
		if old.Gate != r.Gate || !bytes.Equal(old.Detail, r.Detail) ||
			r.VolumeChanges != nil && len(r.VolumeChanges.Other)+len(r.VolumeChanges.Gone) > 0 {
			w.Changed()
		}
	}, func(r ipc.Request) {
		wg.Go(func() {
			rep := w.Request(ctx, k, r)
			if ctx.Err() == nil { // unanswered requests are resent to the next control process
				_ = c.Reply(rep)
			}
		})
	})
}

func (w *Workers) push(ctx context.Context, sections ipc.Section, c *ipc.Control) {
	var sentState, sentLease uint64
	for {
		st, sg, sn := w.state.get()
		if sg != 0 && sg != sentState {
			if c.State(st.Only(sections)) != nil {
				return
			}
			sentState = sg
			continue // a lease is sent only after the latest state
		}
		le, lg, ln := w.lease.get()
		if sentState != 0 && lg != 0 && lg != sentLease {
			if c.Lease(le) != nil {
				return
			}
			sentLease = lg
			continue
		}
		select {
		case <-sn:
		case <-ln:
		case <-ctx.Done():
			return
		}
	}
}

// SetState sends a state to every worker. Before the first state, workers receive only hello.
func (w *Workers) SetState(s ipc.State) { w.state.set(s) }

// SetLease sends a node lease to every worker, after the latest state.
func (w *Workers) SetLease(l ipc.Lease) { w.lease.set(l) }

// RunningWorker returns the incarnation of the worker whose exit is reported to the cluster, or "" if it
// is dead, and the sequence number of that observation. The result known is false until a worker
// has been seen.
func (w *Workers) RunningWorker() (worker string, seq uint64, known bool) { return w.exits.get() }

// Deaths returns a channel that is signaled when the result of RunningWorker changes.
func (w *Workers) Deaths() <-chan struct{} { return w.exits.kick }

// Storage returns the storage worker's latest report, which the caller must not modify. It is
// called for every lease renewal, so each report is decoded only once and shared.
func (w *Workers) Storage() (d ipc.StorageDetail, ok bool) {
	r, _ := w.Report(ipc.Storage)
	if !r.Connected || len(r.Detail) == 0 || r.detail == nil {
		return d, false
	}
	r.detail.once.Do(func() { r.detail.err = json.Unmarshal(r.Detail, &r.detail.storage) })
	d = r.detail.storage
	d.Volumes, d.Sessions = r.Volumes, r.Sessions
	return d, r.detail.err == nil
}

// Conn returns the connection to a worker, or nil if there is none.
func (w *Workers) Conn(k ipc.Kind) *ipc.Control {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.conns[k]
}

// Leaving reports whether Shutdown has begun.
func (w *Workers) Leaving() bool { return w.leaving.Load() }

// Shutdown requests that every running worker drain and exit, and waits for the processes.
func (w *Workers) Shutdown(ctx context.Context) error {
	w.leaving.Store(true)
	w.Changed()
	w.mu.Lock()
	halt, ended := w.halt, w.ended
	w.mu.Unlock()
	if halt != nil {
		halt()
		<-ended
	}
	var errs []error
	for _, kind := range w.Kinds {
		k := kind.Name
		p := w.process(k)
		if !p.Alive() {
			continue
		}
		c, err := ipc.Connect(ctx, ipc.Socket(w.RunDir, k), w.Hello)
		if err != nil {
			errs = append(errs, fmt.Errorf("shut down worker %s: %w", k, err))
			continue
		}
		var wg sync.WaitGroup
		tctx, cancel := context.WithCancel(ctx)
		if kind.RequestsAtShutdown {
			wg.Go(func() { _ = w.serveConn(tctx, kind, c) }) // until the worker has exited
		}
		if err := c.Shutdown(); err != nil {
			errs = append(errs, fmt.Errorf("shut down worker %s: %w", k, err))
		}
		for p.Alive() {
			if err := w.Clock.Sleep(ctx, 10*time.Millisecond); err != nil {
				errs = append(errs, fmt.Errorf("worker %s (pid %d) did not exit: %w", k, p.PID, err))
				break
			}
		}
		cancel()
		_ = c.Close()
		wg.Wait()
	}
	return errors.Join(errs...)
}
