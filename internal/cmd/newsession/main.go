// Command newsession runs a program in a new session and exits with the program's status:
//
//	go test -exec newsession ./...
//
// Linux divides CPU time between sessions first (autogroups), and every daemon that a test
// starts has its own session. Without this command, the compiler and all test binaries share
// the time of one daemon, and a test can stand still for seconds behind a CPU-bound test of
// another package. Unlike setsid(1), this command forwards signals, so Ctrl-C stops the tests.
//
// It also removes what the program leaves behind, even if the program does not use internal/testkit/testreaper.
// As root, it gives the program a mount namespace of its own.
//
// Its last line of output is the CPU time of the program and of all descendants that have exited,
// which internal/cmd/testsum adds up for each package.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: newsession PROGRAM [ARGUMENT...]")
		os.Exit(2)
	}
	if err := errors.Join(isolateMounts(), testreaper.Start()); err != nil {
		fmt.Fprintln(os.Stderr, "newsession:", err)
		os.Exit(2)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGHUP)
	status, err := run(os.Args[1:], signals)
	if err != nil {
		fmt.Fprintln(os.Stderr, "newsession:", err)
	}
	var used unix.Rusage
	if unix.Getrusage(unix.RUSAGE_CHILDREN, &used) == nil {
		fmt.Fprintln(os.Stderr, "newsession: CPU time", time.Duration(used.Utime.Nano()+used.Stime.Nano()))
	}
	os.Exit(status)
}

// isolateMounts moves the calling goroutine, and the processes that it starts, to a new mount namespace.
// Otherwise a namespace that a test of another package creates would copy the program's mounts, and
// would keep their FUSE connections and loop devices busy after the program has unmounted them. It does
// nothing without the privilege, because no test can then create such a namespace either.
func isolateMounts() error {
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); errors.Is(err, unix.EPERM) {
		return nil
	} else if err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	// EINVAL means that the root is not a mount point, as in a chroot.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("make the mounts private: %w", err)
	}
	return nil
}

// leader is the shell script that leads the session. The program must not be the leader, because
// the first terminal that it opens would become its controlling terminal. The trap makes the
// shell wait for the program after a signal.
const leader = `trap : INT TERM QUIT HUP; "$@"; exit`

// run runs argv, sends it the signals that arrive, and returns its exit status.
func run(argv []string, signals <-chan os.Signal) (int, error) {
	// The CPU time of an orphan, such as the worker of a killed daemon, would otherwise go to init.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 1, fmt.Errorf("become a subreaper: %w", err)
	}
	cmd := exec.Command("/bin/sh", append([]string{"-c", leader, "sh"}, argv...)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 1, fmt.Errorf("start %s: %w", argv[0], err)
	}
	var status unix.WaitStatus
	exited := make(chan error)
	go func() { exited <- reapUntil(cmd.Process.Pid, &status) }()
	for {
		select {
		case s := <-signals:
			_ = syscall.Kill(-cmd.Process.Pid, s.(syscall.Signal)) // the program may just have exited
		case err := <-exited:
			if err != nil {
				return 1, fmt.Errorf("wait for %s: %w", argv[0], err)
			}
			if status.Signaled() {
				return 1, fmt.Errorf("run %s: signal: %s", argv[0], status.Signal())
			}
			return status.ExitStatus(), nil
		}
	}
}

// reapUntil reaps children until the child with the given PID has exited, and stores its status.
func reapUntil(pid int, status *unix.WaitStatus) error {
	for {
		reaped, err := unix.Wait4(-1, status, unix.WALL, nil)
		if reaped == pid || err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
