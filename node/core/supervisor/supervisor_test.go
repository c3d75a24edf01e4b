package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

type idle struct{}

func (idle) OnState(ipc.State)       {}
func (idle) OnLease(ipc.Lease, bool) {}
func (idle) OnShutdown()             {}
func (idle) Report(*ipc.Report)      {}

// startOtherBinary starts a process that counts as an old worker of kind k. The function ended
// waits for its exit.
func startOtherBinary(t *testing.T, dir string, k ipc.Kind) (p ipc.Proc, ended func() error) {
	t.Helper()
	other := exec.CommandContext(t.Context(), "sleep", "600")
	err := other.Start()
	if err != nil {
		t.Fatal(err)
	}
	p.PID = other.Process.Pid
	if p.Start, err = ipc.StartTime(p.PID); err != nil {
		t.Fatal(err)
	}
	wait := sync.OnceValue(other.Wait)
	go func() { _ = wait() }() // the process must not stay as a zombie
	t.Cleanup(func() { _ = wait() })
	b, _ := json.Marshal(p)
	if err := os.WriteFile(ipc.PIDFile(dir, string(k)), b, 0o600); err != nil {
		t.Fatal(err)
	}
	return p, wait
}

// An upgrade replaces only the control process. The administrator is shown which workers still run
// the old binary.
func TestOldWorkers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w := New(Config{RunDir: dir, Kinds: Kinds, Log: zaptest.NewLogger(t)})
	if got := w.Old(); got != nil {
		t.Errorf("none runs, and old are %v", got)
	}

	same, err := ipc.LockProcess(dir, string(ipc.Storage), "x") // a worker that runs this binary
	if err != nil {
		t.Fatal(err)
	}
	defer same.Close()
	startOtherBinary(t, dir, ipc.Locks)
	if got := w.Old(); !slices.Equal(got, []string{"locks"}) {
		t.Errorf("old are %v, want the locks worker", got)
	}
}

// Replacing the services worker interrupts nothing, so an upgrade replaces it.
func TestWorkerOfAnotherBinaryIsReplaced(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), zaptest.NewLogger(t)
	w := New(Config{RunDir: dir, Kinds: Kinds, Clock: env.Real{}, Log: log})
	same, err := ipc.LockProcess(dir, string(ipc.Locks), "x") // this process: replacing it would kill the test
	if err != nil {
		t.Fatal(err)
	}
	defer same.Close()
	w.replace(t.Context(), ipc.Locks, log)

	p, ended := startOtherBinary(t, dir, ipc.Services)
	w.replace(t.Context(), ipc.Services, log)
	if p.Alive() {
		t.Fatal("it runs on")
	}
	if how := ended(); how == nil || how.Error() != "signal: terminated" {
		t.Errorf("it ended with %v", how)
	}
	if i := slices.IndexFunc(Kinds, func(k Kind) bool { return k.Replaced }); i < 0 || Kinds[i].Name != ipc.Services {
		t.Error("another worker than that for services is replaced, or none")
	}
}

// A new worker would kill a database that is recovering, and start it again from the beginning.
func TestAnUpgradeKeepsTheWorkerOfAServiceThatStarts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	boot, err := env.BootID()
	if err := errors.Join(err, os.MkdirAll(statefile.Dir(dir), 0o700)); err != nil {
		t.Fatal(err)
	}
	p, _ := startOtherBinary(t, dir, ipc.Services)
	for _, phase := range []service.Phase{service.Starting, service.Started} {
		if err := statefile.Write(statefile.Dir(dir), boot, map[string]*reconcile.Local{"db": {Phase: phase}}); err != nil {
			t.Fatal(err)
		}
		core, logs := observer.New(zap.InfoLevel)
		over, cancel := context.WithCancel(t.Context())
		cancel() // keep decides on the replacement, and then returns
		New(Config{RunDir: dir, Clock: env.Real{}, Log: zap.New(core)}).supervise(over, Kinds[0])
		replaced := logs.FilterField(zap.Int("pid", p.PID)).Len() > 0
		if replaced != (phase == service.Started) {
			t.Errorf("with a service that is %s, the worker is replaced: %v", phase, replaced)
		}
	}
}

// A worker was killed, and its successor needs half a second before it listens. The dead worker's
// socket exists until then.
func TestSlowWorkerIsStartedOnce(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), zaptest.NewLogger(t)
	path := ipc.Socket(dir, ipc.Locks)
	old, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	old.SetUnlinkOnClose(false)
	_ = old.Close()

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait() })
	w := New(Config{Hello: ipc.ControlHello{Incarnation: 1}, RunDir: dir, Clock: env.Real{}, Log: log, Changed: func() {}})
	var started atomic.Int64
	w.Command = func(ipc.Kind) *exec.Cmd {
		if started.Add(1) == 1 {
			wg.Go(func() { // simulates the worker; the real process only sleeps
				lock, err := ipc.LockProcess(dir, string(ipc.Locks), "x")
				if err != nil {
					t.Error(err)
					return
				}
				defer lock.Close()
				time.Sleep(500 * time.Millisecond)
				s, err := ipc.Listen(path, ipc.WorkerHello{Kind: ipc.Locks}, idle{}, log)
				if err != nil {
					t.Error(err)
					return
				}
				s.Serve(ctx)
			})
		}
		return exec.CommandContext(ctx, "sleep", "60")
	}
	wg.Go(func() { w.supervise(ctx, Kind{Name: ipc.Locks}) })
	for range 6000 {
		if r, _ := w.Report(ipc.Locks); r.Connected {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	if r, _ := w.Report(ipc.Locks); !r.Connected || started.Load() != 1 {
		t.Errorf("connected: %v, processes: %d", r.Connected, started.Load())
	}
}

// A node that learns at startup that it was removed shuts down its workers before they listen.
func TestShutdownOfAWorkerThatJustBegan(t *testing.T) {
	t.Parallel()
	w := New(Config{RunDir: t.TempDir(), Kinds: []Kind{{Name: ipc.Locks}}, Clock: env.Real{}, Log: zaptest.NewLogger(t),
		Changed: func() {}})
	began := make(chan *exec.Cmd, 1)
	w.Command = func(ipc.Kind) *exec.Cmd {
		cmd := exec.Command("sleep", "60")
		began <- cmd
		return cmd
	}
	go w.Run(t.Context())

	cmd := <-began
	if err := w.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
	if cmd.ProcessState == nil {
		t.Error("the worker lives on")
		_ = cmd.Process.Kill()
	}
}
