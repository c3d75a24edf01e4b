package volumedir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestAMountMustNotHideReplicas(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a tmpfs")
	for _, c := range []struct {
		file, mount string
		refused     bool
	}{{"a.img", "disk/volumes", true}, {"a.img", "disk", true}, {"notes.txt", "disk/volumes", false}} {
		d := Dir{DataDir: t.TempDir()}
		d.Path = filepath.Join(d.DataDir, "disk/volumes")
		mount := filepath.Join(d.DataDir, c.mount)
		var g CoverGuard
		if err := errors.Join(os.MkdirAll(d.Path, 0o700), g.Check(d, ".img"), os.WriteFile(filepath.Join(d.Path, c.file), nil, 0o600),
			g.Check(d, ".img"), syscall.Mount("disk", mount, "tmpfs", 0, "size=1m")); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := g.Check(d, ".img"); (err != nil) != c.refused {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if err := errors.Join(syscall.Unmount(mount, 0), g.Check(d, ".img")); err != nil {
			t.Errorf("after the unmount: %v", err)
		}
	}
}
