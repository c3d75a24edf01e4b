package resource

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// A stop releases a frozen filesystem, but a bind mount does not end the freeze of its source.
func TestAStopThawsTheFilesystem(t *testing.T) {
	testproc.Need(t, "mkfs.ext4", "fsfreeze")
	testproc.NeedRoot(t, "to mount a filesystem")
	r := newRig(t)
	image, dir, alias := filepath.Join(r.dir, "image"), filepath.Join(r.dir, "srv"), filepath.Join(r.dir, "alias")
	if out, err := exec.Command("mkfs.ext4", "-q", image, "16M").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	start := func(device, dir, options string) *service.Spec {
		s := spec(service.Resource{Type: "fs", Name: "data",
			Params: map[string]string{"device": device, "directory": dir, "options": options}})
		if f := r.Start(t.Context(), r, s); f != nil {
			t.Fatal(f.Text())
		}
		t.Cleanup(func() {
			_ = exec.Command("fsfreeze", "--unfreeze", dir).Run()
			_ = unix.Unmount(dir, unix.MNT_DETACH)
		})
		return s
	}
	wasThawed := func() bool { return exec.Command("fsfreeze", "--freeze", dir).Run() == nil }
	owner, borrower := start(image, dir, "loop"), start(dir, alias, "bind")
	on, err := mountsOn(dir)
	if err != nil || len(on) != 1 || !wasThawed() {
		t.Fatalf("cannot freeze %v: %v", on, err)
	}
	r.Thaw(t.Context(), borrower)
	if err := r.Stop(t.Context(), r, borrower); err != nil || wasThawed() {
		t.Errorf("the stop of a bind mount has failed or thawed its source: %v", err)
	}
	r.Thaw(t.Context(), spec(service.Resource{Type: "fs", Name: "data",
		Params: map[string]string{"volume": "db", "directory": dir}}))
	if wasThawed() {
		t.Error("the filesystem was thawed for a volume that it only covers")
	}
	if r.Thaw(t.Context(), owner); !wasThawed() {
		t.Error("the filesystem is still frozen")
	}
	kernelEntry, err := os.Open("/sys/fs/ext4/" + filepath.Base(on[0].source) + "/errors_count")
	if err != nil {
		t.Fatal(err)
	}
	defer kernelEntry.Close()
	if err := r.Stop(t.Context(), r, owner); err != nil {
		t.Fatal(err)
	}
	if _, err := kernelEntry.Read(make([]byte, 1)); err == nil {
		t.Error("the kernel still has the filesystem")
	}
}

// A thaw resolves no path inside the service's filesystems, because that could delay a kill indefinitely.
func TestAThawResolvesOnlyOutermostMounts(t *testing.T) {
	t.Parallel()
	on := func(dir string, inner ...service.Resource) service.Resource {
		return service.Resource{Type: "fs", Name: dir, Params: map[string]string{"directory": dir}, Children: inner}
	}
	got := outermostMounts(spec(on("/srv/db", on("/srv/db/a/log")), on("/srv/db2"), address()))
	if len(got) != 2 || got[0].Name != "/srv/db" || got[1].Name != "/srv/db2" {
		t.Errorf("got %+v", got)
	}
}
