package lockrun

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// keeper is the process that holds the lock.
type keeper struct {
	lock    Lock
	command []string
	send    func(Event)
	signals chan syscall.Signal // forwarded by the runner, or received directly
	gone    chan struct{}       // closed when the runner has exited
}

// IsKeeper reports whether this process is a keeper, given its arguments without argv[0].
func IsKeeper(args []string) bool {
	return os.Getenv(envChannel) != "" && slices.Equal(args, KeeperArgs)
}

// Keep is the main function of the keeper process. It returns the exit status, which the runner
// ignores.
func Keep() int {
	runtime.LockOSThread() // the command is killed when the thread that started it exits
	fd, err := strconv.Atoi(os.Getenv(envChannel))
	if err != nil {
		return ExitFailed
	}
	unix.CloseOnExec(fd)
	_ = os.Unsetenv(envChannel)
	// Use a distinct process name, so that "pkill clusteradm" does not kill both processes.
	_ = os.WriteFile("/proc/self/comm", []byte("lock-keeper"), 0)

	channel := os.NewFile(uintptr(fd), "runner")
	in, out := json.NewDecoder(channel), json.NewEncoder(channel)
	k := &keeper{signals: make(chan syscall.Signal, 8), gone: make(chan struct{})}
	if in.Decode(&k.lock) != nil {
		return ExitFailed
	}
	for _, word := range k.lock.Command {
		k.command = append(k.command, string(word))
	}
	k.send = func(e Event) { _ = out.Encode(e) } // receiveSignals detects a runner that has exited
	go k.receiveSignals(in)
	k.send(Event{End: k.run()})
	return 0
}

// receiveSignals collects signals until the runner exits.
func (k *keeper) receiveSignals(in *json.Decoder) {
	c := make(chan os.Signal, 8)
	notify(c)
	go func() {
		for s := range c {
			k.signals <- s.(syscall.Signal)
		}
	}()
	for {
		var o signalRequest
		if in.Decode(&o) != nil {
			close(k.gone)
			return
		}
		k.signals <- syscall.Signal(o.Signal)
	}
}

func (k *keeper) run() *End {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	got := make(chan acquireResult)
	go func() { got <- k.acquire(ctx) }()
	var t acquireResult
	var ended *End
	for t.grant == nil && t.end == nil {
		select {
		case t = <-got:
		case s := <-k.signals:
			ended = &End{Status: 128 + int(s)}
			cancel()
		case <-k.gone:
			ended = &End{Status: ExitFailed}
			cancel()
			t = <-got
		}
	}
	if t.grant != nil {
		defer t.grant.release() // before the runner exits, because the next command may want the lock
	}
	switch {
	case ended != nil:
		return ended
	case t.end != nil:
		return t.end
	}
	return k.hold(t.grant)
}

// checkInterval is how often the keeper checks that the job may continue.
const checkInterval = 50 * time.Millisecond

// hold runs the command and returns when no process of the job is left.
func (k *keeper) hold(g *grant) *End {
	if text := g.warning(); text != "" {
		k.send(Event{Warning: text})
	}
	// The keeper may have been paused since the grant, and a clusterd shutdown does not wait for a
	// job that has not started.
	if err := g.usable(); err != nil {
		return &End{ExitLost, api.Errorf(api.CodeInternal, "clusteradm status",
			"lock %s was lost, and the command was not run: %v", k.lock.Name, err)}
	}
	f, err := k.start(g)
	if err != nil {
		return &End{ExitNotRunnable, api.Errorf(api.CodeUsage, "", "%v", err)}
	}
	defer f.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	check := time.NewTicker(checkInterval)
	defer check.Stop()

	status, ended, disconnected := 0, f.Ended(), g.lock.Lost()
	resumed := make(chan resumption, 1)
	var tell <-chan time.Time
	var lost error
	for lost == nil {
		select {
		case ws := <-ended:
			status, ended, tell = statusOf(ws), nil, time.After(time.Second)
		case <-f.Alone():
			if ended != nil {
				status = statusOf(<-ended)
			}
			// clusterd kills jobs too, and may have been faster than the keeper.
			if lost = g.expired(); lost == nil || status != 128+int(syscall.SIGKILL) {
				return &End{Status: status}
			}
		case <-tell:
			k.send(Event{Left: f.Left()})
		case s := <-k.signals:
			f.Signal(s)
		case <-k.gone:
			killTree(f)
			return &End{Status: ExitFailed}
		case <-check.C:
			lost = g.expired()
		case <-disconnected:
			disconnected, lost = nil, g.disconnected()
			if lost == nil {
				go func() { resumed <- resume(ctx, k.lock, g.job.ID) }()
			}
		case r := <-resumed:
			if lost = r.err; lost == nil {
				_ = g.client.Close()
				g.client, g.lock, disconnected = r.client, r.lock, r.lock.Lost()
			}
		}
	}
	killTree(f)
	return &End{ExitLost, api.Errorf(api.CodeInternal, "clusteradm status",
		"lock %s was lost, and the command was killed: %v", k.lock.Name, lost)}
}

// killTree kills the whole process tree. It retries indefinitely, because no other process would
// finish the work.
func killTree(f *supervisor.Family) {
	for {
		if left, err := f.End(killTime); err == nil && len(left) == 0 {
			return
		}
	}
}

// start starts the command as if the runner had started it.
func (k *keeper) start(g *grant) (*supervisor.Family, error) {
	if g.inherit != nil {
		defer g.inherit.Close() // the keeper must not count as a process of the job
	}
	err := errors.Join(
		os.Setenv(EnvName, k.lock.Name), os.Setenv(EnvToken, strconv.FormatUint(g.lock.Token(), 10)),
		os.Setenv(envWithin, strconv.Itoa(os.Getpid())),
	)
	if err != nil {
		return nil, err
	}
	attr := &syscall.ProcAttr{
		Env:   append(os.Environ(), g.env...),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true, Pgid: k.lock.Group, Pdeathsig: syscall.SIGKILL},
	}
	f, err := supervisor.StartFamily(k.lock.Path, k.command, attr)
	if errors.Is(err, syscall.ENOEXEC) { // a script without a #! line, which shells also accept
		f, err = supervisor.StartFamily("/bin/sh", append([]string{"sh", k.lock.Path}, k.command[1:]...), attr)
	}
	return f, err
}

func statusOf(ws syscall.WaitStatus) int {
	if ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return ws.ExitStatus()
}
