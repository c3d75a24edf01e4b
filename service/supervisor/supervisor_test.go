package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// holdEnv makes the test binary run as the supervisor for the directory in its value.
const holdEnv = "BLOCKHOUSE_TEST_HOLD"

// headlessEnv makes the test binary exit its main thread and keep running.
const headlessEnv = "BLOCKHOUSE_TEST_HEADLESS"

func init() { // runs on the main thread
	if os.Getenv(headlessEnv) == "" {
		return
	}
	go func() {
		for {
			time.Sleep(time.Second)
		}
	}()
	_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0) // exits only this thread
}

func TestMain(m *testing.M) {
	if dir := os.Getenv(holdEnv); dir != "" {
		if err := Run(context.Background(), dir, 7); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

const patience = time.Minute // timeout of tests, allowing for a busy machine

type service struct {
	Holder
	t     *testing.T
	lease *leasefile.Lease
	cmd   *exec.Cmd
}

// begin starts a supervisor with a lease of one minute.
func begin(t *testing.T, more ...func(*exec.Cmd)) *service {
	t.Helper()
	// t.TempDir would be too long, because a socket's path has at most 108 bytes.
	dir, err := os.MkdirTemp("", "hold")
	if err != nil {
		t.Fatal(err)
	}
	l, err := leasefile.Open(LeasePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	l.Set(7, env.Real{}.Now().Add(patience))
	s := &service{Holder{filepath.Join(dir, "db")}, t, l, exec.Command(os.Args[0])}
	s.cmd.Env = append(os.Environ(), holdEnv+"="+s.Dir)
	s.cmd.Stderr = os.Stderr
	for _, f := range more {
		f(s.cmd)
	}
	t.Cleanup(func() {
		l.Set(0, 0) // makes the supervisor exit, whatever happened in the test
		s.gone()
		_ = l.Close()
		_ = os.RemoveAll(dir)
	})
	if err := s.Begin(t.Context(), s.cmd, nil); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *service) sh(limit time.Duration, script string) Result {
	s.t.Helper()
	r, err := s.Run(s.t.Context(), limit, []string{"PATH=/usr/bin:/bin", "DIR=" + s.Dir}, "/bin/sh", "-c", script)
	if err != nil {
		s.t.Fatal(err)
	}
	return r
}

// pid reads the pid that a script has written to a file.
func (s *service) pid(file string) (pid int) {
	s.t.Helper()
	testwait.Until(s.t, file+" has a pid", patience, func() (err error) {
		b, _ := os.ReadFile(filepath.Join(s.Dir, file))
		pid, err = strconv.Atoi(strings.TrimSpace(string(b)))
		return err
	})
	return pid
}

// gone waits until the supervisor has exited.
func (s *service) gone() {
	s.t.Helper()
	testwait.Until(s.t, "the supervisor exits", patience, func() bool {
		return syscall.Kill(s.cmd.Process.Pid, 0) != nil
	})
}

func lives(pid int) bool { _, ok := proctree.Read(pid); return ok }

// stray leaves behind a daemon that has its own session, no parent and an empty environment. The
// daemon keeps the action's output open and ignores SIGTERM.
const stray = `setsid env -i /bin/sh -c 'trap "" TERM; echo $$ >'$DIR'/stray; while :; do /bin/sleep 0.1; done' & exit 3`

func TestDaemonsOfAnActionAreTracked(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if r := s.sh(patience, "echo hello; "+stray); r.Exit != 3 || r.Output != "hello\n" || r.TimedOut {
		t.Errorf("it ended with %+v", r) // the action must not wait for the daemon, which keeps the output open
	}
	pid := s.pid("stray")
	if !lives(pid) {
		t.Fatal("the daemon does not run")
	}
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Fatalf("end: %v, left %v", err, left)
	}
	if lives(pid) {
		t.Error("the daemon outlived its service")
	}
	s.gone()
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("ended again: %v, left %v", err, left)
	}
}

func TestActionTimeout(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if r := s.sh(50*time.Millisecond, "/bin/sleep 1000"); !r.TimedOut || r.Exit != 128+int(syscall.SIGTERM) {
		t.Errorf("it ended with %+v", r)
	}
	if r := s.sh(patience, "umask; kill -9 $$"); r.TimedOut || r.Exit != 137 || r.Output != "0022\n" {
		t.Errorf("it ended with %+v", r)
	}
}

// Signals do not terminate a supervisor, but they do terminate its children, because init scripts
// stop their daemons with signals.
func TestSignalsReachOnlyTheService(t *testing.T) {
	t.Parallel()
	s := begin(t)
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP} {
		if err := s.cmd.Process.Signal(sig); err != nil {
			t.Fatal(err)
		}
		if r := s.sh(patience, fmt.Sprintf("kill -%d $$; echo it lives", sig)); r.Exit != 128+int(sig) {
			t.Errorf("%v: it ended with %+v", sig, r)
		}
	}
	if err := s.Holds(t.Context()); err != nil {
		t.Error(err)
	}
}

// The supervisor kills the service when the lease expires, without help from any other process
// (SAFETY §8.4).
func TestAServiceEndsWithTheLease(t *testing.T) {
	t.Parallel()
	s := begin(t)
	s.sh(patience, stray)
	pid := s.pid("stray")
	running := make(chan error, 1)
	go func() {
		_, err := s.Run(t.Context(), patience, nil, "/bin/sleep", "1000")
		running <- err
	}()
	time.Sleep(5 * leasePollInterval)
	if !lives(pid) {
		t.Fatal("it ended within the lease")
	}
	s.lease.Set(8, env.Real{}.Now().Add(patience)) // the node was readmitted, so the supervisor's incarnation is stale
	s.gone()
	if lives(pid) || !s.Ended() {
		t.Errorf("it lives on: %v; noted that it ended: %v", lives(pid), s.Ended())
	}
	if err := s.Holds(t.Context()); !errors.Is(err, errExpired) {
		t.Errorf("the health check reports %v, want %v", err, errExpired)
	}
	t.Logf("it got %v, and does not hang", <-running)
	if _, err := s.Run(t.Context(), patience, nil, "/bin/true"); err == nil {
		t.Error("a service that has ended runs something")
	}
}

// After its supervisor was killed, a service is never reported as stopped, because that cannot be
// verified.
func TestKilledSupervisor(t *testing.T) {
	t.Parallel()
	s := begin(t)
	s.sh(patience, stray)
	pid := s.pid("stray")
	if err := s.Holds(t.Context()); err != nil {
		t.Errorf("it lives, and does not answer: %v", err)
	}
	if err := s.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	s.gone()
	if err := s.Holds(t.Context()); !errors.Is(err, ErrLost) {
		t.Errorf("it is dead: %v", err)
	}
	if _, err := s.End(t.Context()); !errors.Is(err, ErrLost) {
		t.Errorf("end: %v", err)
	}
	if !lives(pid) {
		t.Error("there was nothing to lose")
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

// A supervisor whose directory was removed exits when the lease expires, instead of retrying
// indefinitely.
func TestServiceDirectoryIsRemoved(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if err := os.RemoveAll(s.Dir); err != nil {
		t.Fatal(err)
	}
	s.lease.Set(0, 0)
	s.gone()
}

// A process whose main thread has exited keeps running, although it is listed as a zombie.
func TestAProcessWithoutItsFirstThread(t *testing.T) {
	t.Parallel()
	s := begin(t)
	s.sh(patience, `env `+headlessEnv+`=1 `+os.Args[0]+` & echo $! >$DIR/headless`)
	pid := s.pid("headless")
	stat := func() string {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return string(b)
	}
	testwait.Until(t, "the first thread exits", patience, func() (bool, string) {
		now := stat()
		return strings.Contains(now, ") Z "), now
	})
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Fatalf("end: %v, left %v", err, left)
	}
	if s := stat(); s != "" {
		t.Errorf("it outlived its service: %s", s)
	}
}

// An old supervisor does not write its end marker into a directory that was recreated for a new
// supervisor.
func TestSupervisorOfAnEarlierIncarnation(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if err := errors.Join(os.RemoveAll(s.Dir), os.Mkdir(s.Dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	s.lease.Set(0, 0)
	s.gone()
	if s.Ended() {
		t.Error("the next service there counts as ended")
	}
}

// A supervisor that exits late does not remove the socket of its successor. Without its socket, the
// successor would count as never having run anything.
func TestSupervisorExitsAfterItsSuccessorStarted(t *testing.T) {
	t.Parallel()
	s := begin(t)
	next := &service{s.Holder, t, s.lease, exec.Command(os.Args[0])}
	next.cmd.Env = s.cmd.Env
	// connect now, so that the test can stop this supervisor later
	c, err := net.Dial("unix", filepath.Join(s.Dir, socketName))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := next.Begin(t.Context(), next.cmd, nil); err != nil {
		t.Fatal(err)
	}
	defer func() { s.lease.Set(0, 0); next.gone() }()
	next.sh(patience, stray)
	pid := next.pid("stray")

	if err := json.NewEncoder(c).Encode(request{Do: "end"}); err != nil {
		t.Fatal(err)
	}
	s.gone()
	if left, err := next.End(t.Context()); err != nil || len(left) > 0 || lives(pid) {
		t.Errorf("end: %v, left %v, and it lives: %v", err, left, lives(pid))
	}
}
