package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"
)

const (
	defaultMaxOutput = 64 << 20
	// grace is how long Run waits for a killed program to exit, and for the descendants of a program
	// that has exited to close its output.
	grace = time.Second
)

// ErrTooLong means that a program was stopped because its standard output exceeded MaxOutput.
var ErrTooLong = errors.New("the output is too long")

// Result is the outcome of a program. It has the output so far even if the program failed.
type Result struct {
	Stdout, Stderr string
	Started        bool // Started is false if the program could not be executed.
	Stopped        bool // Stopped reports whether Run interrupted the program.
	Incomplete     bool // Incomplete reports whether a descendant could still have added to Stdout.
	Exit           int  // Exit is the exit status, or -1 if the program did not exit by itself.
}

// Output runs a program and returns its standard output. An error names the program and quotes the
// beginning of its standard error.
func Output(ctx context.Context, args ...string) (string, error) {
	r, err := Program{Args: args}.Run(ctx)
	if err == nil {
		return r.Stdout, nil
	}
	if complaint := strings.Join(strings.Fields(r.Stderr), " "); complaint != "" {
		return "", fmt.Errorf("%s: %w: %.500s", args[0], err, complaint)
	}
	return "", fmt.Errorf("%s: %w", args[0], err)
}

// Run runs the program to its end, in the C locale. The error is an *exec.ExitError if the program
// failed, ErrTooLong, the cause of the context's end, or the reason why the program did not start.
//
// When ctx is done or the timeout expires, Run kills the program. A process that waits for a disk
// cannot be killed, so Run abandons it after another second, and reaps it in the background.
func (p Program) Run(ctx context.Context) (r Result, err error) {
	r.Exit = -1
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if p.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.Timeout)
		defer cancel()
	}
	if ctx.Err() != nil {
		return r, context.Cause(ctx)
	}
	if childCgroup.Load() != nil { // the end of this process's cgroup no longer kills the program
		p.DeathSignal = cmp.Or(p.DeathSignal, syscall.SIGKILL)
	}
	if p.DeathSignal != 0 {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
	}

	c := p.Command()
	if !p.KeepLocale {
		c.Env = append(c.Environ(), "LC_ALL=C")
	}
	limit := cmp.Or(p.MaxOutput, defaultMaxOutput)
	stdout, stderr := &collector{limit: limit}, &collector{limit: limit}
	if !p.Combined && !p.Truncate {
		stdout.overflow = func() { stop(ErrTooLong) }
	}
	if p.Stdout == nil {
		c.Stdout, err = stdout.open()
	}
	if p.Combined {
		c.Stderr = c.Stdout
	} else if p.Stderr == nil && err == nil {
		c.Stderr, err = stderr.open()
	}
	if err == nil {
		err = c.Start()
	}
	if err == nil {
		r.Started = true
		r.Stopped, err = p.wait(ctx, c)
	}

	deadline := time.Now()
	if r.Started && !r.Stopped {
		r.Exit, deadline = c.ProcessState.ExitCode(), deadline.Add(grace)
	}
	r.Stdout, r.Stderr = stdout.finish(deadline), stderr.finish(deadline)
	r.Incomplete = stdout.leftOpen
	if stdout.truncated && stdout.overflow != nil {
		err = ErrTooLong
	}
	return r, err
}

// wait waits until the program has exited or has been abandoned.
func (p Program) wait(ctx context.Context, c *exec.Cmd) (stopped bool, err error) {
	exited := make(chan struct{})
	var result error // may be read once exited is closed
	go func() {
		defer close(exited)
		result = c.Wait()
	}()
	select {
	case <-exited:
	case <-ctx.Done():
	}
	select { // an exit counts even if ctx has ended too
	case <-exited:
		return false, result
	default:
	}
	if p.Terminate > 0 {
		p.signal(c, syscall.SIGTERM)
		select {
		case <-exited:
			return true, context.Cause(ctx)
		case <-time.After(p.Terminate):
		}
	}
	p.signal(c, syscall.SIGKILL)
	var abandon <-chan time.Time
	if !p.AwaitExit {
		abandon = time.After(grace)
	}
	select {
	case <-exited:
	case <-abandon:
	}
	return true, context.Cause(ctx)
}

// signal sends sig to the program, and to its group if it leads one. That fails only if they have
// exited, or if they run as another user.
func (p Program) signal(c *exec.Cmd, sig syscall.Signal) {
	if p.Group == SameGroup {
		_ = c.Process.Signal(sig)
	} else {
		_ = syscall.Kill(-c.Process.Pid, sig)
	}
}
