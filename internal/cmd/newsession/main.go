// Command newsession runs a program in a new session and exits with the program's status:
//
//	go test -exec newsession ./...
//
// Linux divides CPU time between sessions first (autogroups), and every daemon that a test
// starts has its own session. Without this command, the compiler and all test binaries share
// the time of one daemon, and a test can stand still for seconds behind a CPU-bound test of
// another package. Unlike setsid(1), this command forwards signals, so Ctrl-C stops the tests.
package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: newsession PROGRAM [ARGUMENT...]")
		os.Exit(2)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGHUP)
	status, err := run(os.Args[1:], signals)
	if err != nil {
		fmt.Fprintln(os.Stderr, "newsession:", err)
	}
	os.Exit(status)
}

// leader is the shell script that leads the session. The program must not be the leader, because
// the first terminal that it opens would become its controlling terminal. The trap makes the
// shell wait for the program after a signal.
const leader = `trap : INT TERM QUIT HUP; "$@"; exit`

// run runs argv, sends it the signals that arrive, and returns its exit status.
func run(argv []string, signals <-chan os.Signal) (int, error) {
	cmd := exec.Command("/bin/sh", append([]string{"-c", leader, "sh"}, argv...)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 1, fmt.Errorf("start %s: %w", argv[0], err)
	}
	exited := make(chan error)
	go func() { exited <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			_ = syscall.Kill(-cmd.Process.Pid, s.(syscall.Signal)) // the program may just have exited
		case err := <-exited:
			if status := cmd.ProcessState.ExitCode(); status >= 0 {
				return status, nil
			}
			return 1, fmt.Errorf("run %s: %w", argv[0], err)
		}
	}
}
