package resource

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Release 0.3.0 has mounted disks through links. A stop removes such a disk, and nothing else.
func TestADiskBehindALinkIsUnmounted(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a filesystem")
	r := newRig(t)
	outer, dir := mountedService(t, r)
	target, disk := r.dir+"/elsewhere", r.dir+"/disk"
	if out, err := shell(t, r.dir, `mkdir "$1"; touch disk other; ln -s "$1" srv/logs`, target); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Cleanup(func() { _ = unix.Unmount(target, unix.MNT_DETACH) })
	s := spec(outer.Resources[0], of("fs", "logs", "device", disk, "directory", dir+"/logs"))
	logs := placed{Resource: &s.Resources[1]}
	mount := func(source string) {
		t.Helper()
		if err := unix.Mount(source, target, "tmpfs", 0, "size=1m"); err != nil {
			t.Fatal(err)
		}
	}
	expectMounts := func(want int) {
		t.Helper()
		if n, err := mounted(target); err != nil || n != want {
			t.Fatalf("%d filesystems are mounted at the link's target, want %d: %v", n, want, err)
		}
	}

	mount(r.dir + "/other")
	if err := r.clearLinked(t.Context(), logs, false); err != nil {
		t.Error(err)
	}
	expectMounts(1)
	if err := unix.Unmount(target, 0); err != nil {
		t.Fatal(err)
	}

	mount(disk)
	degraded, f := r.Health(t.Context(), r, s)
	if f != nil || !slices.ContainsFunc(degraded, func(text string) bool { return strings.Contains(text, "replace the link") }) {
		t.Errorf("the check reports %q, %+v", degraded, f)
	}
	if err := r.Machine.Stop(t.Context(), r, s); err != nil {
		t.Error(err)
	}
	expectMounts(0)
}
