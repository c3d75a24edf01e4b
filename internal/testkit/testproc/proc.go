// Package testproc runs real child processes for tests.
//
// A child belongs to the test that started it. It has its own session and process group, and its
// output goes to a file in the test's artifact directory. It is killed when the test ends, whether
// the test passed, failed or panicked, or its binary was killed. A process is addressed only by the
// PID or process group that Start received, never by its name.
//
// If the test binary dies without running its cleanups, a child receives the parent-death signal,
// and package testreaper removes all other processes, the loop devices and the temporary files.
package testproc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Spec describes the process to start. Name and Args are required.
type Spec struct {
	Name       string        // used for the log file and in messages; need not be unique
	Args       []string      // program and arguments; a program without a slash is searched with Find
	Env        []string      // added to the environment of the test
	Dir        string        // working directory; default: the test's
	Stdin      *os.File      // default: /dev/null
	ExtraFiles []*os.File    // become descriptors 3, 4, ... of the child; Start leaves them open
	LogDir     string        // directory of the log file; default: ArtifactDir
	Grace      time.Duration // time from SIGTERM to SIGKILL; default: 3 s
}

// Proc is a running or exited child process. Its methods may be called from any goroutine.
type Proc struct {
	name  string
	log   string
	grace time.Duration
	cmd   *exec.Cmd
	pid   int
	// exited is closed when the group leader has exited. The leader stays a zombie until Close, so
	// that its group ID is not reused.
	exited chan struct{}
	status exitStatus // valid once exited is closed
	frozen atomic.Bool
	once   sync.Once
	endErr error // result of the first Close

	endMu  sync.Mutex // serializes calls to end
	reaped bool       // guarded by endMu; if set, the group ID may have been reused
}

type exitStatus struct {
	signalled bool
	value     int // exit code, or signal number
	err       error
}

func (s exitStatus) error() error {
	switch {
	case s.err != nil:
		return s.err
	case s.signalled:
		return fmt.Errorf("killed by signal %d (%s)", s.value, syscall.Signal(s.value))
	case s.value != 0:
		return fmt.Errorf("exit code %d", s.value)
	}
	return nil
}

var serial atomic.Uint64 // makes log file names unique within one test binary

// Start starts the child and registers a cleanup that stops it. It fails the test if the executable
// is missing or cannot start, and if the child logs a data race or a violated invariant.
// If the test fails, the tail of the child's output is logged.
func Start(t testing.TB, s Spec) *Proc {
	t.Helper()
	p, err := start(t, s)
	if err != nil {
		t.Fatalf("start %s: %v", s.Name, err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Errorf("stop %s: %v", p.name, err)
		}
		checkLog(t, p.log)
		if t.Failed() {
			t.Logf("%s (pid %d, %s): last output:\n%s", p.name, p.pid, p.log, p.Tail(4096))
		}
	})
	return p
}

func start(t testing.TB, s Spec) (*Proc, error) {
	if len(s.Args) == 0 || s.Name == "" {
		return nil, errors.New("spec has no name or no arguments; set Name and Args")
	}
	prog, err := Find(s.Args[0])
	if err != nil {
		return nil, err
	}
	dir := s.LogDir
	if dir == "" {
		dir = ArtifactDir(t)
	}
	if s.Grace == 0 {
		s.Grace = 3 * time.Second
	}
	logFile, err := createLog(dir, s.Name)
	if err != nil {
		return nil, err
	}
	defer logFile.Close() // the child has its own descriptor
	cmd := exec.Command(prog, s.Args[1:]...)
	cmd.Args[0] = s.Args[0]
	cmd.Env = append(append(os.Environ(), NoDiskWarning), s.Env...)
	cmd.Dir = s.Dir
	if s.Stdin != nil {
		cmd.Stdin = s.Stdin
	}
	// Use files instead of pipes. They need no copying goroutine, and a grandchild that keeps the
	// descriptor open cannot block Wait.
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.ExtraFiles = s.ExtraFiles
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	p := &Proc{name: s.Name, log: logFile.Name(), grace: s.Grace, cmd: cmd, exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		// Pdeathsig fires when the forking thread exits, so keep that thread alive as long as the
		// child.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		if err == nil {
			p.pid = cmd.Process.Pid
		}
		started <- err
		if p.pid != 0 {
			p.status = waitNoReap(p.pid)
			close(p.exited)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return p, nil
}

func fileRune(r rune) rune {
	if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_' || r == '.' {
		return r
	}
	return '_'
}

// waitNoReap waits until pid has exited and leaves it a zombie, so that the PID cannot be reused.
func waitNoReap(pid int) exitStatus {
	for {
		var si unix.Siginfo
		err := unix.Waitid(unix.P_PID, pid, &si, unix.WEXITED|unix.WNOWAIT, nil)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return exitStatus{err: fmt.Errorf("wait for pid %d: %w", pid, err)}
		}
		// si_status follows si_pid and si_uid. x/sys has no field for it.
		value := *(*int32)(unsafe.Add(unsafe.Pointer(&si), 24))
		return exitStatus{signalled: si.Code != cldExited, value: int(value)}
	}
}

const cldExited = 1 // CLD_EXITED of sigaction(2)

// PID returns the process id, which is also the process group and the session.
func (p *Proc) PID() int { return p.pid }

// LogPath returns the file that holds stdout and stderr.
func (p *Proc) LogPath() string { return p.log }

// Done returns a channel that is closed when the process has exited.
func (p *Proc) Done() <-chan struct{} { return p.exited }

// Output returns everything that the process wrote so far.
func (p *Proc) Output() string {
	b, err := os.ReadFile(p.log)
	if err != nil {
		return fmt.Sprintf("(output of %s is not readable: %v)", p.name, err)
	}
	return string(b)
}

// Tail returns at most the last n bytes of the output, from a line's start where it can.
func (p *Proc) Tail(n int) string { return tail(p.Output(), n) }

func tail(s string, n int) string {
	if len(s) <= n {
		return s
	}
	s = s[len(s)-n:]
	if i := strings.IndexByte(s, '\n'); i >= 0 {
		s = s[i+1:]
	}
	return s
}

// WaitFor waits until a line of the output matches re and returns the match and its groups. It fails early when the
// process ends without such a line.
func (p *Proc) WaitFor(re string, timeout time.Duration) ([]string, error) {
	rx, err := regexp.Compile("(?m)" + re)
	if err != nil {
		return nil, fmt.Errorf("wait for output of %s: %w", p.name, err)
	}
	deadline := time.Now().Add(timeout)
	for {
		dead := p.ended() // before reading, so that the last lines are seen
		if m := rx.FindStringSubmatch(p.Output()); m != nil {
			return m, nil
		}
		switch {
		case dead:
			return nil, fmt.Errorf("%s exited with code %d without printing a line matching %q; output: %s",
				p.name, p.ExitCode(), re, p.log)
		case time.Now().After(deadline):
			return nil, fmt.Errorf("%s wrote no line matching %q within %v; output: %s", p.name, re, timeout, p.log)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// MustWaitFor is like WaitFor, but fails the test on error.
func (p *Proc) MustWaitFor(t testing.TB, re string, timeout time.Duration) []string {
	t.Helper()
	m, err := p.WaitFor(re, timeout)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// Wait waits for the process to exit. It returns nil for exit code 0. Otherwise the error describes
// how the process exited, or that it did not exit in time.
func (p *Proc) Wait(timeout time.Duration) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-p.exited:
	case <-timer.C:
		return fmt.Errorf("%s (pid %d) did not exit within %v", p.name, p.pid, timeout)
	}
	if err := p.status.error(); err != nil {
		return fmt.Errorf("%s: %w; output: %s", p.name, err, p.log)
	}
	return nil
}

// ExitCode returns the exit code, 128 + signal after a signal, and -1 while the process runs.
func (p *Proc) ExitCode() int {
	switch {
	case !p.ended():
		return -1
	case p.status.signalled:
		return 128 + p.status.value
	}
	return p.status.value
}

func (p *Proc) ended() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Signal sends sig to the process but not to its children. It returns os.ErrProcessDone if the
// process has exited.
func (p *Proc) Signal(sig syscall.Signal) error {
	if p.ended() {
		return fmt.Errorf("signal %s: %w", p.name, os.ErrProcessDone)
	}
	if err := unix.Kill(p.pid, sig); err != nil {
		return fmt.Errorf("signal %s (pid %d): %w", p.name, p.pid, err)
	}
	return nil
}

// Freeze stops the process (SIGSTOP) and returns when the kernel shows it as stopped.
func (p *Proc) Freeze() error {
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	p.frozen.Store(true)
	for range 30_000 {
		if st, ok := readStat(p.pid); !ok || st.State == "T" || st.State == "t" || st.State == "Z" {
			return nil
		}
		time.Sleep(2 * time.Millisecond)
	}
	return fmt.Errorf("freeze %s (pid %d): not stopped after a minute", p.name, p.pid)
}

// Thaw resumes a frozen process.
func (p *Proc) Thaw() error {
	p.frozen.Store(false)
	return p.Signal(syscall.SIGCONT)
}

// Frozen reports whether Freeze was called after the last Thaw.
func (p *Proc) Frozen() bool { return p.frozen.Load() }

// Kill sends SIGKILL to the whole process group and waits for it to exit. It is not an error if the
// group has already exited.
func (p *Proc) Kill() error { return p.end(0) }

// Stop sends SIGTERM to the process group, and SIGKILL after Spec.Grace.
func (p *Proc) Stop() error { return p.end(p.grace) }

// Close stops the process like Stop and reaps the zombie. The cleanup that Start registers calls
// it. Later calls return the same result.
func (p *Proc) Close() error {
	p.once.Do(func() {
		p.endErr = p.end(p.grace)
		p.endMu.Lock()
		defer p.endMu.Unlock()
		if p.ended() {
			_ = p.cmd.Wait() // only reaps; the exit status is in p.status
			p.reaped = true
		}
	})
	return p.endErr
}

func (p *Proc) end(grace time.Duration) error {
	p.endMu.Lock()
	defer p.endMu.Unlock()
	if p.reaped {
		return nil
	}
	if grace > 0 && !p.ended() {
		_ = unix.Kill(-p.pid, unix.SIGTERM)
		_ = unix.Kill(-p.pid, unix.SIGCONT)
		timer := time.NewTimer(grace)
		select {
		case <-p.exited:
		case <-timer.C:
		}
		timer.Stop()
	}
	var left []int
	for i := range 6000 {
		_ = unix.Kill(-p.pid, unix.SIGKILL)
		if left = liveGroup(p.pid); len(left) == 0 && p.ended() {
			return nil
		}
		time.Sleep(time.Duration(min(i, 10)) * time.Millisecond)
	}
	return fmt.Errorf("process group %d (%s) still has live processes %v after SIGKILL; look at /proc/PID/stack",
		p.pid, p.name, left)
}

// readStat returns the contents of /proc/PID/stat, or false if the process no longer exists.
func readStat(pid int) (procfs.ProcStat, bool) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, false
	}
	st, err := p.Stat()
	return st, err == nil
}

// liveGroup lists the members of a process group that are not zombies.
func liveGroup(pgid int) []int {
	if err := unix.Kill(-pgid, 0); err == unix.ESRCH {
		return nil
	}
	all, err := procfs.AllProcs()
	if err != nil {
		return nil
	}
	var live []int
	for _, p := range all {
		if st, err := p.Stat(); err == nil && st.PGRP == pgid && st.State != "Z" && st.State != "X" {
			live = append(live, p.PID)
		}
	}
	return live
}
