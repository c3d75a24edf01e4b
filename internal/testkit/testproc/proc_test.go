package testproc

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const long = 30 * time.Second

func sh(t *testing.T, script string) *Proc {
	t.Helper()
	return Start(t, Spec{Name: "sh", Args: []string{"/bin/sh", "-c", script}, Grace: 200 * time.Millisecond})
}

func alive(pid int) bool {
	st, ok := readStat(pid)
	return ok && st.State != "Z" && st.State != "X"
}

func awaitGone(t *testing.T, pid int) {
	t.Helper()
	testwait.Until(t, fmt.Sprint("the exit of process ", pid), long, func() bool { return !alive(pid) })
}

func TestOutputAndExitCode(t *testing.T) {
	t.Parallel()
	p := sh(t, "echo one; echo port 4711 >&2; exit 7")
	m := p.MustWaitFor(t, `^port (\d+)$`, long)
	if m[1] != "4711" {
		t.Errorf("match %q", m)
	}
	if err := p.Wait(long); err == nil || !strings.Contains(err.Error(), "exit code 7") {
		t.Errorf("wait: %v", err)
	}
	if p.ExitCode() != 7 || p.Output() != "one\nport 4711\n" || p.Tail(10) != "" && p.Tail(10) != "port 4711\n" {
		t.Errorf("code %d, output %q, tail %q", p.ExitCode(), p.Output(), p.Tail(10))
	}
	if err := p.Signal(unix.SIGTERM); !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("signal after the end: %v", err)
	}
}

func TestWaitForFailsWhenProcessExits(t *testing.T) {
	t.Parallel()
	p := sh(t, "echo nothing of interest")
	if _, err := p.WaitFor("never", time.Hour); err == nil || !strings.Contains(err.Error(), "exited") {
		t.Errorf("wait: %v", err)
	}
}

func TestWaitForTimesOut(t *testing.T) {
	t.Parallel()
	p := sh(t, "exec sleep 600")
	if _, err := p.WaitFor("never", 20*time.Millisecond); err == nil || !strings.Contains(err.Error(), "within") {
		t.Errorf("wait for a line: %v", err)
	}
	if err := p.Wait(20 * time.Millisecond); err == nil {
		t.Error("wait for a sleeping process: no error")
	}
	if p.ExitCode() != -1 {
		t.Errorf("exit code of a running process: %d", p.ExitCode())
	}
}

func TestFreezeAndThaw(t *testing.T) {
	t.Parallel()
	p := sh(t, "while :; do echo tick; sleep 0.01; done")
	p.MustWaitFor(t, "tick", long)
	if err := p.Freeze(); err != nil {
		t.Fatal(err)
	}
	if st, _ := readStat(p.PID()); st.State != "T" {
		t.Errorf("state %s, want T", st.State)
	}
	before := len(p.Output())
	time.Sleep(100 * time.Millisecond)
	if after := len(p.Output()); after != before {
		t.Errorf("frozen process wrote %d bytes", after-before)
	}
	if err := p.Thaw(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "output of the thawed process", long, func() bool { return len(p.Output()) > before })
	if err := p.Freeze(); err != nil { // the cleanup must handle a frozen process
		t.Fatal(err)
	}
}

func TestKillEndsTheWholeGroup(t *testing.T) {
	t.Parallel()
	p := sh(t, "trap '' TERM; sleep 600 & echo child $!; wait; sleep 600")
	child, err := strconv.Atoi(p.MustWaitFor(t, `^child (\d+)$`, long)[1])
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Kill(); err != nil {
		t.Fatal(err)
	}
	if alive(p.PID()) || alive(child) {
		t.Errorf("alive after kill: leader %v, child %v", alive(p.PID()), alive(child))
	}
	if p.ExitCode() != 128+int(syscall.SIGKILL) {
		t.Errorf("exit code %d", p.ExitCode())
	}
}

// The children of a group leader that has exited are killed when the test ends.
func TestCleanupEndsOrphansOfTheGroup(t *testing.T) {
	t.Parallel()
	var child int
	t.Run("inner", func(t *testing.T) {
		p := sh(t, "sleep 600 & echo child $!")
		if err := p.Wait(long); err != nil {
			t.Fatal(err)
		}
		child, _ = strconv.Atoi(p.MustWaitFor(t, `^child (\d+)$`, long)[1])
		if !alive(child) {
			t.Fatal("the child ended with its parent: this test proves nothing")
		}
	})
	awaitGone(t, child)
}

func TestStopIsGentle(t *testing.T) {
	t.Parallel()
	p := Start(t, Spec{Name: "gentle", Grace: long,
		Args: []string{"/bin/sh", "-c", "trap 'echo bye; exit 3' TERM; echo ready; while :; do sleep 0.01; done"}})
	p.MustWaitFor(t, "^ready$", long)
	if err := p.Stop(); err != nil {
		t.Fatal(err)
	}
	if p.ExitCode() != 3 || !strings.Contains(p.Output(), "bye") {
		t.Errorf("code %d, output %q", p.ExitCode(), p.Output())
	}
}

// recorder is a fake testing.TB that records failures.
type recorder struct {
	testing.TB
	failed   bool
	cleanups []func()
	log      strings.Builder
}

func (r *recorder) Cleanup(f func())          { r.cleanups = append(r.cleanups, f) }
func (r *recorder) Failed() bool              { return r.failed }
func (r *recorder) Logf(f string, a ...any)   { fmt.Fprintf(&r.log, f+"\n", a...) }
func (r *recorder) Errorf(f string, a ...any) { r.failed = true; r.Logf(f, a...) }
func (r *recorder) end() {
	for i := len(r.cleanups) - 1; i >= 0; i-- {
		r.cleanups[i]()
	}
}

func TestOnlyTheLogsOfAFailedTestAreKept(t *testing.T) {
	root := t.TempDir()
	t.Setenv(ArtifactEnv, root)
	for _, fail := range []bool{false, true} {
		r := &recorder{TB: t}
		p := Start(r, Spec{Name: "talker", Args: []string{"/bin/sh", "-c", "echo last words"}})
		if err := p.Wait(long); err != nil {
			t.Fatal(err)
		}
		dir := ArtifactDir(r)
		if err := os.CopyFS(dir, fstest.MapFS{"disk.img": {}, "data/map.log": {Data: []byte("MAP\x00")}}); err != nil {
			t.Fatal(err)
		}
		r.failed = fail
		r.end()
		left, err := filepath.Glob(filepath.Join(root, "*", "*"))
		if err != nil {
			t.Fatal(err)
		}
		var want []string
		if fail {
			want = []string{filepath.Join(root, filepath.Base(dir), filepath.Base(p.LogPath()))}
		}
		if !slices.Equal(left, want) {
			t.Errorf("failed = %v: kept %v, want %v", fail, left, want)
		}
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("failed = %v: %s still exists: %v", fail, dir, err)
		}
		if told := strings.Contains(r.log.String(), "last words"); told != fail {
			t.Errorf("failed = %v: log %q", fail, r.log.String())
		}
	}
}

// timingOut is a test whose binary reaches its timeout after ten seconds.
type timingOut struct{ testing.TB }

func (timingOut) Deadline() (time.Time, bool) { return time.Now().Add(10 * time.Second), true }

func TestLogsAreKeptBeforeATimeout(t *testing.T) {
	Tier(t, Integration)
	root := t.TempDir()
	t.Setenv(ArtifactEnv, root)
	dir := ArtifactDir(timingOut{t})
	if err := os.WriteFile(filepath.Join(dir, "n1.log"), []byte("last words"), 0o644); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the log is copied", long, func() bool {
		text, _ := os.ReadFile(filepath.Join(root, filepath.Base(dir), "n1.log"))
		return string(text) == "last words"
	})
}

func TestFindAndFreePort(t *testing.T) {
	t.Parallel()
	if _, err := Find("no-such-program-here"); err == nil || !strings.Contains(err.Error(), "make deps") {
		t.Errorf("find: %v", err)
	}
	if p, err := Find("sh"); err != nil || !filepath.IsAbs(p) {
		t.Errorf("find sh: %q %v", p, err)
	}
}

// TestFreePortBesideForks checks that a port from FreePort is usable while other goroutines start
// processes. Between fork and exec, a child holds a copy of every open socket, which can keep a
// closed port in use.
func TestFreePortBesideForks(t *testing.T) {
	t.Parallel()
	done := make(chan struct{})
	var forks sync.WaitGroup
	forks.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				_ = exec.Command("/bin/true").Run()
			}
		}
	})
	defer forks.Wait()
	defer close(done)
	seen := map[string]bool{}
	for range 1000 {
		addr := FreeAddr(t)
		if seen[addr] {
			t.Fatalf("%s was returned twice", addr)
		}
		seen[addr] = true
		l, err := net.Listen("tcp4", addr)
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}
