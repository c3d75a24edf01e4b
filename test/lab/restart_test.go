package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// restartCounter counts the restarts that the harness reports in the test's log. It does not
// pass those reports on, so that a report in a test run always means an unplanned restart.
type restartCounter struct {
	testing.TB
	restarts atomic.Int32
}

func (r *restartCounter) Logf(format string, args ...any) {
	if strings.HasPrefix(format, "PROOF booting guest") {
		r.restarts.Add(1)
		return
	}
	r.TB.Logf(format, args...)
}

func (r *restartCounter) want(n int32) {
	r.Helper()
	if got := r.restarts.Load(); got != n {
		r.Errorf("the harness reported %d restarts, want %d", got, n)
	}
}

const panicScript = "echo c >/proc/sysrq-trigger"

func wantDeath(t *testing.T, err error, cause string) {
	t.Helper()
	if !errors.Is(err, ErrKernelDied) || !errors.Is(err, ErrGone) || !strings.Contains(err.Error(), cause) {
		t.Fatalf("got error %v, want the death of the kernel with the cause %q", err, cause)
	}
}

// A kernel that dies before the test has used it is booted again, but only once.
func TestRestartBeforeFirstCommand(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"during boot", "after boot"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			log := &restartCounter{TB: t}
			g, err := New(log).start(Config{Name: "n1", MemMB: 128}, nil)
			if err != nil {
				t.Fatal(err)
			}
			killKernel := func() {
				if err := g.proc.Signal(syscall.SIGKILL); err != nil {
					t.Fatal(err)
				}
				<-g.done
			}
			if when == "during boot" {
				killKernel()
			}
			if err := g.awaitFirstBoot(); err != nil {
				t.Fatal(err)
			}
			killKernel()
			out, err := g.Run("echo up")
			if when == "during boot" {
				wantDeath(t, err, "killed by signal 9")
			} else if err != nil || out != "up\n" {
				t.Errorf("first command: %q, %v", out, err)
			}
			log.want(1)
		})
	}
}

// Setup repeats its steps on a new kernel when the first one stops responding, and it returns
// the console's reason when the second one dies too.
func TestRestartDuringSetup(t *testing.T) {
	t.Parallel()
	log := &restartCounter{TB: t}
	g := New(log).Boot(Config{Name: "n1", MemMB: 128})[0]
	g.maxMissedPings = 1
	runs := 0
	err := g.setup(func() error {
		if runs++; runs == 1 {
			// A stopped kernel prints nothing and responds to nothing.
			if err := g.proc.Signal(syscall.SIGSTOP); err != nil {
				return err
			}
			_, err := g.Run("true")
			wantDeath(t, err, "did not respond")
			return err
		}
		_, err := g.Run(panicScript)
		return err
	})
	wantDeath(t, err, "Kernel panic - not syncing: sysrq triggered crash")
	if runs != 2 {
		t.Errorf("the steps ran %d times, want 2", runs)
	}
	log.want(1)
}

// Setup does not repeat steps that fail on a healthy kernel, and a kernel that dies later is not
// booted again. Here the kernel loses the host process behind a process of the guest.
func TestNoRestartAfterSetup(t *testing.T) {
	t.Parallel()
	log := &restartCounter{TB: t}
	g := New(log).Boot(Config{Name: "n1", MemMB: 128})[0]
	runs := 0
	err := g.setup(func() error {
		runs++
		_, err := g.Run("exit 3")
		return err
	})
	if exit := new(ExitError); !errors.As(err, &exit) || runs != 1 {
		t.Fatalf("the steps ran %d times and returned %v, want one run and its exit code", runs, err)
	}

	pending := g.Start("echo started >/dev/console; sleep 600 & while :; do :; done")
	if _, err := g.WaitConsole("^started", DefaultTimeout); err != nil {
		t.Fatal(err)
	}
	// While the kernel is stopped it reaps no child, so the listed process IDs stay valid.
	if err := g.proc.Freeze(); err != nil {
		t.Fatal(err)
	}
	for _, pid := range tracedBy(t, g.proc.PID()) {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	if err := g.proc.Thaw(); err != nil {
		t.Fatal(err)
	}
	_, err = pending.Wait(time.Minute)
	wantDeath(t, err, "")
	if !fatalLine.MatchString(err.Error()) {
		t.Errorf("the error does not quote the console: %v", err)
	}
	_, err = g.Run("true")
	wantDeath(t, err, "")
	log.want(0)
}

// tracedBy returns the host processes that the given process traces.
func tracedBy(t *testing.T, tracer int) (pids []int) {
	t.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/status")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if status, err := os.ReadFile(f); err == nil &&
			strings.Contains(string(status), fmt.Sprintf("\nTracerPid:\t%d\n", tracer)) {
			var pid int
			if _, err := fmt.Sscanf(f, "/proc/%d/status", &pid); err != nil {
				t.Fatal(err)
			}
			pids = append(pids, pid)
		}
	}
	return pids
}

// A guest that fences itself during Setup may show a fault of the product, so it stays dead.
func TestNoRestartAfterSelfFence(t *testing.T) {
	t.Parallel()
	log := &restartCounter{TB: t}
	g := New(log).Boot(Config{Name: "n1", MemMB: 128})[0]
	err := g.setup(func() error {
		_, err := g.Run("modprobe softdog soft_margin=1 soft_panic=1; exec 3>/dev/watchdog1; sleep 600")
		return err
	})
	wantDeath(t, err, "Kernel panic")
	log.want(0)
}

func TestConsoleScanner(t *testing.T) {
	t.Parallel()
	const ptrace = "userspace - ptrace set fp regs failed, errno = 3"
	path := filepath.Join(t.TempDir(), "console")
	var s consoleScanner
	text := ""
	for _, step := range []struct{ add, want string }{
		{"Linux version 6.1.176\r\nChecking that ptrace can change system call numbers...OK\r\n", ""},
		{"reboot: Restarting system\r\n" + ptrace + "\r\n", ""},
		{"Linux version 6.1.176\r\n" + ptrace[:20], ""},
		{ptrace[20:] + "\r\n", ptrace},
		{"Kernel panic - not syncing: later\r\n", ptrace},
	} {
		text += step.add
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, _ := s.scan(path); got != step.want {
			t.Errorf("after %q: found %q, want %q", step.add, got, step.want)
		}
	}
}
