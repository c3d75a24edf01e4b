package quiesce

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"
	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// holdEnv makes the test binary hold a filesystem: MARKER DIR MOUNT-ID NANOSECONDS.
const holdEnv = "BLOCKHOUSE_TEST_QUIESCE"

const shortLimit, patience = 5 * time.Second, time.Minute

func TestMain(m *testing.M) {
	var r rig
	var limit time.Duration
	if _, err := fmt.Sscan(os.Getenv(holdEnv), &r.marker, &r.fs.Dir, &r.fs.MountID, &limit); err != nil {
		goleak.VerifyTestMain(m)
	}
	if _, err := r.begin(limit); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println()
	time.Sleep(2 * patience)
}

// rig is a new ext4 filesystem on a loop device.
type rig struct {
	t      *testing.T
	fs     Filesystem
	marker Marker
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	testproc.Need(t, "mkfs.ext4", "fsfreeze")
	testproc.NeedRoot(t, "to mount a filesystem")
	r, image := &rig{t: t, fs: Filesystem{Dir: t.TempDir()}, marker: Marker(t.TempDir())}, filepath.Join(t.TempDir(), "image")
	r.must(scriptError(exec.Command("mkfs.ext4", "-q", image, "16M").CombinedOutput()))
	r.must(scriptError(exec.Command("mount", "-o", "loop", image, r.fs.Dir).CombinedOutput()))
	t.Cleanup(func() {
		r.fs.Thaw(context.Background())
		r.must(syscall.Unmount(r.fs.Dir, syscall.MNT_DETACH))
	})
	mounts, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(r.fs.Dir))
	r.must(err)
	r.fs.MountID = mounts[0].ID
	return r
}

func (r *rig) must(err error) {
	if r.t.Helper(); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) begin(limit time.Duration, locks ...Lock) (*Hold, error) {
	return Begin(context.Background(), r.marker, Plan{locks, []Filesystem{r.fs}}, limit)
}

// expectThawedBy checks that a write is blocked, and that it completes after event.
func (r *rig) expectThawedBy(event func()) {
	r.t.Helper()
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(filepath.Join(r.fs.Dir, "file"), []byte("x"), 0o600) }()
	select {
	case err := <-written:
		r.t.Fatalf("the filesystem is not frozen: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	event()
	select {
	case err := <-written:
		r.must(err)
	case <-time.After(patience):
		r.t.Fatal("the filesystem is still frozen")
	}
}

// holdElsewhere begins a hold in a child process, and returns the PIDs of that child and of its guard.
func (r *rig) holdElsewhere(limit time.Duration) (holder, guard int) {
	cmd := exec.Command(os.Args[0])
	cmd.Env, cmd.Stderr = []string{fmt.Sprintf("%s=%s %s %d %d", holdEnv, r.marker, r.fs.Dir, r.fs.MountID, limit)}, os.Stderr
	out, err := cmd.StdoutPipe()
	r.must(errors.Join(err, cmd.Start()))
	r.t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	_, err = out.Read(make([]byte, 1))
	r.must(err)
	child, err := exec.Command("ps", "-o", "pid=", "--ppid", strconv.Itoa(cmd.Process.Pid)).Output()
	r.must(err)
	guard, err = strconv.Atoi(strings.TrimSpace(string(child)))
	r.must(err)
	return cmd.Process.Pid, guard
}

func TestHoldAndEnd(t *testing.T) {
	r, before := newRig(t), env.Real{}.Now()
	h, err := r.begin(time.Hour)
	r.must(err)
	if _, err := r.begin(time.Hour); err == nil {
		t.Error("a second hold began")
	}
	r.expectThawedBy(func() { r.must(h.End()) })
	if !r.marker.Overlaps(before) || r.marker.Overlaps(env.Real{}.Now()) {
		t.Errorf("the marker does not show the end of the hold: %+v", r.marker.read())
	}
}

func TestInterruptedHoldFails(t *testing.T) {
	r := newRig(t)
	h, err := r.begin(time.Hour)
	r.must(err)
	if r.expectThawedBy(func() { r.fs.Thaw(t.Context()) }); h.End() == nil {
		t.Error("an early thaw was not noticed")
	}

	lost := errors.New("lost")
	h, err = r.begin(time.Hour, func(context.Context) (func(context.Context) error, error) {
		return func(context.Context) error { return lost }, nil
	})
	if r.must(err); !errors.Is(h.End(), lost) {
		t.Errorf("after the loss of a lock: %v", h.End())
	}

	h, err = r.begin(shortLimit)
	r.must(err)
	if r.expectThawedBy(func() {}); h.End() == nil {
		t.Error("the deadline was not noticed")
	}
}

func TestOtherMountsAndFreezesAreLeftAlone(t *testing.T) {
	r := newRig(t)
	remounted := *r
	remounted.fs.MountID++
	if _, err := remounted.begin(shortLimit); err == nil {
		t.Fatal("another mount was frozen")
	}
	r.must(r.fs.run(t.Context(), "fsfreeze --freeze /proc/self/fd/3"))
	if _, err := r.begin(time.Hour); err == nil {
		t.Fatal("a frozen filesystem was frozen again")
	}
	_, err := r.marker.Thaw(t.Context())
	r.must(err)
	r.expectThawedBy(func() { r.fs.Thaw(t.Context()) })
}

func TestHolderIsKilled(t *testing.T) {
	r := newRig(t)
	holder, _ := r.holdElsewhere(time.Hour)
	r.expectThawedBy(func() { r.must(syscall.Kill(holder, syscall.SIGKILL)) })
}

func TestHolderIsStopped(t *testing.T) {
	r := newRig(t)
	holder, _ := r.holdElsewhere(shortLimit)
	r.expectThawedBy(func() { r.must(syscall.Kill(holder, syscall.SIGSTOP)) })
}

func TestGuardIsKilled(t *testing.T) {
	r := newRig(t)
	_, guard := r.holdElsewhere(time.Hour)
	r.expectThawedBy(func() { r.must(syscall.Kill(guard, syscall.SIGKILL)) })
}

func TestHolderAndGuardAreKilled(t *testing.T) {
	r := newRig(t)
	holder, guard := r.holdElsewhere(time.Hour)
	r.must(syscall.Kill(holder, syscall.SIGSTOP))
	_, err := syscall.Wait4(holder, nil, syscall.WUNTRACED, nil)
	r.must(errors.Join(err, syscall.Kill(guard, syscall.SIGKILL), syscall.Kill(holder, syscall.SIGKILL)))
	if now := (env.Real{}).Now(); r.marker.Overdue(now) || !r.marker.Overdue(now.Add(2*time.Hour)) {
		t.Errorf("the marker has the wrong deadline: %+v", r.marker.read())
	}
	r.expectThawedBy(func() {
		_, err := r.marker.Thaw(t.Context())
		r.must(err)
	})
}
