package resource

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// mountedService starts a service with a tmpfs, and returns it and its directory.
func mountedService(t *testing.T, r *rig) (*service.Spec, string) {
	t.Helper()
	dir := filepath.Join(r.dir, "srv")
	s := spec(service.Resource{Type: "fs", Name: "data",
		Params: map[string]string{"device": "none", "fstype": "tmpfs", "directory": dir, "options": "size=64k"}})
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return s, dir
}

// sleeper runs a shell script and then sleeps. The channel is closed when the process has exited.
func sleeper(t *testing.T, script, dir string) <-chan struct{} {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script+"; echo; exec sleep 600", dir)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		_, err = bufio.NewReader(out).ReadString('\n')
	}
	if err != nil {
		t.Fatal(err)
	}
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	t.Cleanup(func() { <-exited })
	return exited
}

func TestAStopTerminatesTheUsersOfTheMount(t *testing.T) {
	testproc.NeedRoot(t, "to mount a filesystem")
	r := newRig(t)
	var logged string
	r.Log = func(_ string, fields ...zap.Field) { logged += fields[len(fields)-1].String + "\n" }
	covered := sleeper(t, `mkdir "$0/srv"; cd "$0/srv"; exec 5>file`, r.dir)
	s, dir := mountedService(t, r)
	users := []<-chan struct{}{
		sleeper(t, `cd "$0"`, dir),
		sleeper(t, `trap "" TERM HUP; exec 5>"$0/deleted"; rm "$0/deleted"`, dir),
		sleeper(t, `mkdir "$0/nested"; mount -t tmpfs none "$0/nested"; cd "$0/nested"`, dir),
	}
	neighbor := sleeper(t, `mkdir "$0-old"; cd "$0-old"`, dir)
	if err := r.Stop(t.Context(), r, s); err != nil {
		if f := r.Clear(t.Context(), s, false); f != nil { // as the worker does if the killed processes were slow to exit
			t.Fatal(f.Text())
		}
	}
	for i, exited := range users {
		select {
		case <-exited:
		case <-time.After(time.Minute):
			t.Errorf("user %d still runs", i)
		}
	}
	select {
	case <-neighbor:
		t.Error("a process in a directory with a similar name was terminated")
	case <-covered:
		t.Error("a process in the directory under the mount was terminated")
	default:
	}
	if n, err := mounted(dir); n != 0 || err != nil || strings.Count(logged, " (pid ") < len(users) {
		t.Errorf("%d mounts are left, %v; the log has:\n%s", n, err, logged)
	}
}

func TestTheCheckOfAFilesystemWrites(t *testing.T) {
	testproc.NeedRoot(t, "to mount a filesystem")
	r := newRig(t)
	s, dir := mountedService(t, r)
	f := r.Monitor(t.Context(), r, s)
	if left, _ := os.ReadDir(dir); f != nil || len(left) > 0 {
		t.Errorf("a healthy filesystem: %+v; the check has left %v", f, left)
	}
	if err := os.WriteFile(filepath.Join(dir, "big"), make([]byte, 1<<20), 0o600); err == nil {
		t.Fatal("the filesystem is not full")
	}
	if f := r.Monitor(t.Context(), r, s); f != nil {
		t.Errorf("a full filesystem would be full on every node: %s", f.Text())
	}
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	s.Resources[0].Params["device"], s.Resources[0].Params["fstype"] = "/dev/sdb", "ext4"
	if f := r.Monitor(t.Context(), r, s); f == nil || !strings.Contains(f.Why, "Read-only") {
		t.Errorf("a filesystem that has become read-only: %+v", f)
	}
	s.Resources[0].Params["options"] = "noatime,ro"
	if f := r.Monitor(t.Context(), r, s); f != nil {
		t.Errorf("a filesystem that is meant to be read-only: %s", f.Text())
	}
}
