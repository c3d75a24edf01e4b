package run

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func sh(script string) []string { return []string{"/bin/sh", "-c", script} }

func TestRun(t *testing.T) {
	t.Setenv("LC_ALL", "POSIX")
	for name, c := range map[string]struct {
		p    Program
		want Result
		err  error
	}{
		"streams":     {p: Program{Args: sh("echo a; echo b >&2")}, want: Result{Stdout: "a\n", Stderr: "b\n"}},
		"combined":    {p: Program{Args: sh("echo a; echo b >&2"), Combined: true}, want: Result{Stdout: "a\nb\n"}},
		"discarded":   {p: Program{Args: sh("test -c /dev/stderr"), Stderr: io.Discard}},
		"locale":      {p: Program{Args: sh("echo $LC_ALL")}, want: Result{Stdout: "C\n"}},
		"kept locale": {p: Program{Args: sh("echo $LC_ALL"), KeepLocale: true}, want: Result{Stdout: "POSIX\n"}},
		"name":        {p: Program{Path: "/bin/sh", Args: []string{"x", "-c", "echo $0"}}, want: Result{Stdout: "x\n"}},
		"at the limit": {p: Program{Args: sh("printf abc; printf defg >&2"), MaxOutput: 3},
			want: Result{Stdout: "abc", Stderr: "def"}},
		"truncated": {p: Program{Args: sh("echo abcd"), MaxOutput: 3, Truncate: true}, want: Result{Stdout: "abc"}},
		"endless": {p: Program{Args: []string{"yes"}, MaxOutput: 3},
			want: Result{Stdout: "y\ny", Stopped: true, Exit: -1}, err: ErrTooLong},
		"timeout": {p: Program{Args: []string{"sleep", "600"}, Timeout: 500 * time.Millisecond},
			want: Result{Stopped: true, Exit: -1}, err: context.DeadlineExceeded},
	} {
		c.want.Started = true
		if got, err := c.p.Run(t.Context()); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: %+v, %v; want %+v, %v", name, got, err, c.want, c.err)
		}
	}
}

func TestFailures(t *testing.T) {
	if r, err := (Program{Args: sh("exit 3")}).Run(t.Context()); r.Exit != 3 || err == nil {
		t.Errorf("exit status 3: %+v, %v", r, err)
	}
	if r, err := (Program{Args: []string{"no-such-program"}}).Run(t.Context()); r.Started || !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("a missing program: %+v, %v", r, err)
	}
	_, err := Output(t.Context(), sh("echo 'a\n b' >&2; exit 3")...)
	if err == nil || err.Error() != "/bin/sh: exit status 3: a b" {
		t.Errorf("Output: %v", err)
	}
}

// runAndCancel runs a script, and cancels it when it has written a line to descriptor 3. The file
// reaches its end when the script and its descendants have exited.
func runAndCancel(t *testing.T, p Program) (Result, *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	t.Cleanup(func() { r.Close() })
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		_, _ = r.Read(make([]byte, 1))
	}()
	p.Files = []*os.File{w}
	res, err := p.Run(ctx)
	if !errors.Is(err, context.Canceled) || !res.Stopped {
		t.Fatalf("%+v, %v", res, err)
	}
	return res, r
}

func TestTheWholeGroupIsKilled(t *testing.T) {
	for _, g := range []Group{NewGroup, NewSession} {
		_, alive := runAndCancel(t, Program{Args: sh("sleep 60 & echo >&3; wait"), Group: g})
		_ = alive.SetReadDeadline(time.Now().Add(30 * time.Second))
		if _, err := io.ReadAll(alive); err != nil {
			t.Errorf("group %d: a descendant survived: %v", g, err)
		}
	}
}

func TestTerminateLetsTheProgramCleanUp(t *testing.T) {
	r, _ := runAndCancel(t, Program{Args: sh("trap 'echo clean; exit' TERM; echo >&3; while :; do sleep 0.01; done"),
		Terminate: time.Minute})
	if r.Stdout != "clean\n" {
		t.Errorf("%+v", r)
	}
}

func TestADescendantThatKeepsTheOutputOpenIsNotAwaited(t *testing.T) {
	r, err := Program{Args: sh("sleep 600 & echo $!")}.Run(t.Context())
	pid, _ := strconv.Atoi(strings.TrimSpace(r.Stdout))
	if err != nil || pid <= 0 {
		t.Fatalf("%+v, %v", r, err)
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
}

// The signals for a group miss a process that leads none, so that process is as hard to kill as one
// that waits for a disk.
func TestAProcessThatSurvivesIsAbandoned(t *testing.T) {
	c, err := Program{Args: []string{"sleep", "600"}}.Start()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Process.Kill()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if stopped, err := (Program{Group: NewGroup}).wait(ctx, c); !stopped || !errors.Is(err, context.Canceled) {
		t.Errorf("%v, %v", stopped, err)
	}
	if err := unix.Kill(c.Process.Pid, 0); err != nil {
		t.Errorf("the process did not survive: %v", err)
	}
}

func TestOutputSurvivesAMissedDeadline(t *testing.T) {
	c := &collector{limit: 10}
	w, err := c.open()
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(w, "late")
	if got := c.finish(time.Unix(1, 0)); got != "late" {
		t.Errorf("%q", got)
	}
}
