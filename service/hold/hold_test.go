package hold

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
	"github.com/blockhouse-san/blockhouse/internal/leasefile"
	"github.com/blockhouse-san/blockhouse/internal/proctree"
)

// holdEnv has the test binary be a holder, of the folder that it names.
const holdEnv = "BLOCKHOUSE_TEST_HOLD"

// headlessEnv has the test binary end its first thread, and live on.
const headlessEnv = "BLOCKHOUSE_TEST_HEADLESS"

func init() { // by the first thread
	if os.Getenv(headlessEnv) == "" {
		return
	}
	go func() {
		for {
			time.Sleep(time.Second)
		}
	}()
	_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0) // of this thread alone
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

const patience = time.Minute // of tests, with a machine that is busy

type service struct {
	Holder
	t     *testing.T
	lease *leasefile.Lease
	cmd   *exec.Cmd
}

// begin starts a holder under a lease for a minute.
func begin(t *testing.T, more ...func(*exec.Cmd)) *service {
	t.Helper()
	// Not t.TempDir: a socket's path has 108 bytes at most.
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
		l.Set(0, 0) // so it ends by itself, whatever became of the test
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
func (s *service) pid(file string) int {
	s.t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		b, _ := os.ReadFile(filepath.Join(s.Dir, file))
		if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
			return n
		}
	}
	s.t.Fatalf("no pid in %s", file)
	return 0
}

// gone waits until the holder has ended.
func (s *service) gone() {
	s.t.Helper()
	for end := time.Now().Add(patience); syscall.Kill(s.cmd.Process.Pid, 0) == nil; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatal("the holder does not end")
		}
	}
}

func lives(pid int) bool { _, ok := proctree.Read(pid); return ok }

// stray leaves a daemon behind that has a session of its own, no parent, another environment and
// the output of who started it, and that ignores SIGTERM.
const stray = `setsid env -i /bin/sh -c 'trap "" TERM; echo $$ >'$DIR'/stray; while :; do /bin/sleep 0.1; done' & exit 3`

func TestWhatAnActionLeavesBehindIsHeld(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if r := s.sh(patience, "echo hello; "+stray); r.Exit != 3 || r.Output != "hello\n" || r.TimedOut {
		t.Errorf("it ended with %+v", r) // and did not wait for the stray one, which keeps the output open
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

func TestAnActionHasItsTime(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if r := s.sh(50*time.Millisecond, "/bin/sleep 1000"); !r.TimedOut || r.Exit != 128+int(syscall.SIGTERM) {
		t.Errorf("it ended with %+v", r)
	}
	if r := s.sh(patience, "umask; kill -9 $$"); r.TimedOut || r.Exit != 137 || r.Output != "0022\n" {
		t.Errorf("it ended with %+v", r)
	}
}

// A signal does not end a holder, and does end what it holds: init scripts stop their daemons so.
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

// SAFETY §8.4: nobody has to live for it.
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
	time.Sleep(5 * look)
	if !lives(pid) {
		t.Fatal("it ended within the lease")
	}
	s.lease.Set(8, env.Real{}.Now().Add(patience)) // the node was admitted anew: this one is of before
	s.gone()
	if lives(pid) || !s.Ended() {
		t.Errorf("it lives on: %v; noted that it ended: %v", lives(pid), s.Ended())
	}
	t.Logf("it got %v, and does not hang", <-running)
	if _, err := s.Run(t.Context(), patience, nil, "/bin/true"); err == nil {
		t.Error("a service that has ended runs something")
	}
}

// Without its holder nobody can say that nothing runs, and nobody does.
func TestAHolderThatWasKilled(t *testing.T) {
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

// A holder whose folder was removed under it ends with the lease, and does not try for ever.
func TestTheFolderIsGone(t *testing.T) {
	t.Parallel()
	s := begin(t)
	if err := os.RemoveAll(s.Dir); err != nil {
		t.Fatal(err)
	}
	s.lease.Set(0, 0)
	s.gone()
}

// A process whose first thread has ended works on, though it is listed as a zombie.
func TestAProcessWithoutItsFirstThread(t *testing.T) {
	t.Parallel()
	s := begin(t)
	s.sh(patience, `env `+headlessEnv+`=1 `+os.Args[0]+` & echo $! >$DIR/headless`)
	pid := s.pid("headless")
	stat := func() string {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return string(b)
	}
	for end := time.Now().Add(patience); !strings.Contains(stat(), ") Z "); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("its first thread does not end: %s", stat())
		}
	}
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Fatalf("end: %v, left %v", err, left)
	}
	if s := stat(); s != "" {
		t.Errorf("it outlived its service: %s", s)
	}
}

// A holder whose folder was given to another one says nothing in the name of that.
func TestAHolderOfBefore(t *testing.T) {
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

// A holder that ends late leaves the socket of the next one alone: without it that would count as one that never ran
// anything.
func TestAHolderThatEndsAfterTheNextHasBegun(t *testing.T) {
	t.Parallel()
	s := begin(t)
	next := &service{s.Holder, t, s.lease, exec.Command(os.Args[0])}
	next.cmd.Env = s.cmd.Env
	c, err := net.Dial("unix", filepath.Join(s.Dir, socketName)) // so it is told to end when the test wants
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
