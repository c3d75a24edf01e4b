package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

var paramName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)

// encode returns the agent's input. action= comes first, and no option can override it, so even a
// truncated input has the action.
func encode(a Action, params map[string]string) ([]byte, error) {
	if a == "" || !paramName.MatchString(string(a)) {
		return nil, fmt.Errorf("%w: action %q", ErrNoAction, string(a))
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "action=%s\n", a)
	for _, k := range slices.Sorted(maps.Keys(params)) {
		v := params[k]
		switch {
		case !paramName.MatchString(k):
			return nil, fmt.Errorf("%w: %q is not a valid option name", ErrParam, k)
		case strings.EqualFold(k, "action") || strings.EqualFold(k, "option"):
			return nil, fmt.Errorf("%w: %s is reserved and cannot be set as an option", ErrParam, k)
		case strings.ContainsAny(v, "\n\r\x00") || !utf8.ValidString(v):
			return nil, fmt.Errorf("%w: the value of %s contains a line break, a NUL byte or invalid UTF-8, "+
				"which cannot be passed to an agent", ErrParam, k)
		case strings.TrimSpace(v) != v:
			return nil, fmt.Errorf("%w: the value of %s begins or ends with white space, which agents strip", ErrParam, k)
		}
		fmt.Fprintf(&b, "%s=%s\n", k, v)
	}
	return b.Bytes(), nil
}

// input returns the result of encode in an in-memory file. The agent always finds its input
// complete, however late this process is scheduled, and no secret is written to disk.
func input(a Action, params map[string]string) (*os.File, error) {
	b, err := encode(a, params)
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("fence-agent-input", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create the agent's input: %w", err)
	}
	f := os.NewFile(uintptr(fd), "fence-agent-input")
	if _, err := f.Write(b); err != nil {
		return nil, errors.Join(fmt.Errorf("write the agent's input: %w", err), f.Close())
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, errors.Join(fmt.Errorf("rewind the agent's input: %w", err), f.Close())
	}
	return f, nil
}

// runResult describes how an agent's run ended.
type runResult struct {
	outcome   fencing.Outcome
	exit      int
	why       string
	cancelled bool
}

// outputGrace is how long the output may still be read after the process group is dead. The limit
// is needed because a process that left the group may keep the pipe open.
const outputGrace = time.Second

// timeoutPaths are the possible paths of coreutils' timeout(1).
var timeoutPaths = []string{"/usr/bin/timeout", "/bin/timeout"}

// withTimeout returns a command that runs path under timeout(1), which enforces the limit
// independently of this process. This process may stall because it is stopped or swapped out, and
// an agent that kept running could then fence a node that has long since been readmitted. If this
// process dies, timeout(1) kills the agent and all its children. On a node without timeout(1), the
// only safeguard is the parent-death signal, which kills just the agent.
func withTimeout(ctx context.Context, path string, limit time.Duration) run.Program {
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end))
	}
	for _, k := range timeoutPaths {
		if _, err := os.Stat(k); err == nil {
			// The margin lets this process kill the agent first, so that it knows the outcome.
			seconds := max(limit, 0).Seconds() + outputGrace.Seconds()
			return run.Program{Args: []string{k, "--signal=KILL", "--kill-after=1", fmt.Sprintf("%.3f", seconds), path},
				DeathSignal: syscall.SIGTERM}
		}
	}
	return run.Program{Args: []string{path}, DeathSignal: syscall.SIGKILL}
}

// execute runs path with in as its input, closes in, and waits until the whole process group is
// gone. out receives standard output if it is not nil, and t receives both streams. An error means
// that nothing was started.
func execute(ctx context.Context, clock env.Clock, path string, more []string, in *os.File, timeout time.Duration,
	out *fullOutput, t *tail) (runResult, error) {
	defer in.Close()
	if err := ctx.Err(); err != nil {
		return runResult{}, fmt.Errorf("start %s: %w", path, context.Cause(ctx))
	}
	agent := withTimeout(ctx, path, timeout)
	agent.Stdin, agent.Stdout, agent.Stderr = in, t, t
	if out != nil {
		agent.Stdout = io.MultiWriter(out, t)
	}
	agent.Dir, agent.Group = "/", run.NewGroup
	agent.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C", "LC_ALL=C", "HOME=/"}
	agent.Env = append(agent.Env, more...)
	// Program.Run is not used, because no process of an agent may outlive the report of its outcome.
	cmd := agent.Command()
	cmd.WaitDelay = outputGrace

	p := &process{cmd: cmd, started: make(chan error, 1), done: make(chan struct{})}
	go p.main()
	if err := <-p.started; err != nil {
		<-p.done
		return runResult{}, fmt.Errorf("start %s: %w", path, err)
	}
	// The timeout is measured on a clock that keeps running while the node is suspended.
	tctx, cancel := context.WithCancel(ctx)
	alarm := make(chan struct{})
	go func() {
		defer close(alarm)
		_ = clock.Sleep(tctx, timeout)
	}()
	var e runResult
	select {
	case <-p.done:
		cancel()
	case <-alarm:
		p.kill()
		<-p.done
		cancel()
		if ctx.Err() != nil {
			e = runResult{outcome: fencing.Failed, why: "canceled: " + context.Cause(ctx).Error(), cancelled: true}
		} else {
			e = runResult{outcome: fencing.TimedOut, why: fmt.Sprintf("timed out after %v and was killed", timeout)}
		}
	}
	<-alarm
	st := p.cmd.ProcessState
	if e.outcome != "" {
		e.exit = -1
		return e, nil
	}
	e.exit = st.ExitCode() // -1 for a signal
	switch {
	case e.exit == 0:
		e.outcome = fencing.OK
	default:
		e.outcome, e.why = fencing.Failed, st.String()
	}
	return e, nil
}

// process owns a child from start to reaping.
type process struct {
	cmd     *exec.Cmd
	started chan error
	done    chan struct{}

	mu     sync.Mutex
	reaped bool
}

// main starts the child, waits for it to exit, kills the rest of its process group and reaps it.
// The thread is locked because Pdeathsig fires when the thread that forked exits.
func (p *process) main() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer close(p.done)
	if err := p.cmd.Start(); err != nil {
		p.started <- err
		return
	}
	p.started <- nil
	for {
		// WNOWAIT leaves a zombie, which prevents the process group ID from being reused until the
		// group has been killed.
		err := unix.Waitid(unix.P_PID, p.cmd.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil)
		if !errors.Is(err, unix.EINTR) {
			break
		}
	}
	p.kill()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reaped = true
	_ = p.cmd.Wait() // the error is in ProcessState, or means that another process holds the pipe
}

// kill kills the whole process group, unless its leader has already been reaped.
func (p *process) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.reaped {
		_ = unix.Kill(-p.cmd.Process.Pid, unix.SIGKILL)
	}
}
