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
	for file, refused := range map[string]bool{"a.img": true, "notes.txt": false} {
		d := Dir{DataDir: t.TempDir()}
		d.Path = filepath.Join(d.DataDir, "volumes")
		var g CoverGuard
		if err := errors.Join(os.Mkdir(d.Path, 0o700), g.Check(d, ".img"), os.WriteFile(filepath.Join(d.Path, file), nil, 0o600),
			g.Check(d, ".img"), syscall.Mount("disk", d.Path, "tmpfs", 0, "size=1m")); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := g.Check(d, ".img"); (err != nil) != refused {
				t.Errorf("with %s below the mount: %v", file, err)
			}
		}
		if err := errors.Join(syscall.Unmount(d.Path, 0), g.Check(d, ".img")); err != nil {
			t.Errorf("after the unmount: %v", err)
		}
	}
}
