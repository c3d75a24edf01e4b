package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

// unit creates a cgroup as systemd does for a unit with Delegate=yes.
func unit(t *testing.T) (dir string, fd int) {
	t.Helper()
	testproc.NeedRoot(t, "to create a cgroup")
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	for m := range strings.Lines(string(mounts)) {
		if f := strings.Fields(m); strings.Contains(m, " - cgroup2 ") && f[3] == "/" {
			dir = f[4]
		}
	}
	if dir == "" {
		t.Fatal("no cgroup v2 hierarchy is mounted")
	}
	if dir, err = testreaper.MkdirTemp(dir, "hold-test-"); err != nil {
		t.Fatalf("this container may not make cgroups: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Rmdir(dir); err != nil {
			t.Errorf("something is left in the unit: %v", err)
		}
	})
	if err := unix.Setxattr(dir, "trusted.delegate", []byte("1"), 0); err != nil {
		t.Fatalf("cgroups have no attributes here: %v", err)
	}
	f, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return dir, int(f.Fd())
}

// With a cgroup, the processes of a service can still be found and killed after their supervisor
// was killed.
func TestCgroupOutlivesItsSupervisor(t *testing.T) {
	t.Parallel()
	dir, fd := unit(t)
	s := begin(t, func(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: fd} })
	s.sh(patience, stray)
	pid := s.pid("stray")
	if in, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)); err != nil ||
		!strings.Contains(string(in), filepath.Base(dir)+"/service-db-") {
		t.Errorf("it is in %s %v", in, err)
	}
	if err := s.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	s.gone()
	if _, err := s.End(t.Context()); !errors.Is(err, ErrLost) || !lives(pid) {
		t.Errorf("end: %v, it lives: %v", err, lives(pid))
	}
	if left, err := s.Sweep(t.Context()); err != nil || len(left) > 0 || lives(pid) {
		t.Errorf("left %v %v, it lives: %v", left, err, lives(pid))
	}
	if _, err := s.End(t.Context()); err != nil {
		t.Errorf("it is known to have ended: %v", err)
	}
}

// A clean stop removes the cgroup.
func TestACgroupEndsWithItsService(t *testing.T) {
	t.Parallel()
	dir, fd := unit(t)
	s := begin(t, func(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: fd} })
	s.sh(patience, stray)
	s.pid("stray")
	if made, err := filepath.Glob(dir + "/service-*"); err != nil || len(made) != 1 {
		t.Fatalf("its cgroup: %v %v", made, err)
	}
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Fatalf("end: %v, left %v", err, left)
	}
	if made, err := filepath.Glob(dir + "/service-*"); err != nil || len(made) != 0 {
		t.Errorf("left behind: %v %v", made, err)
	}
}

// systemd removes the empty cgroups of a unit when it restarts the unit.
func TestARemovedCgroupReturns(t *testing.T) {
	t.Parallel()
	dir, fd := unit(t)
	s := begin(t, func(c *exec.Cmd) { c.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: fd} })
	made, err := filepath.Glob(dir + "/service-*")
	if err != nil || len(made) != 1 {
		t.Fatalf("its cgroup: %v %v", made, err)
	}
	if err := unix.Rmdir(made[0]); err != nil {
		t.Fatal(err)
	}
	s.sh(patience, stray)
	if pid := s.pid("stray"); !slices.Contains(pidsOf(made[0]), pid) {
		t.Errorf("process %d is not among %v", pid, pidsOf(made[0]))
	}
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("end: %v, left %v", err, left)
	}
}

// Without a cgroup, the processes of a killed supervisor cannot be found.
func TestWithoutACgroup(t *testing.T) {
	t.Parallel()
	if _, err := (Holder{Dir: t.TempDir()}).Sweep(t.Context()); !errors.Is(err, ErrLost) {
		t.Errorf("%v", err)
	}
}
