package kernelstate

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestSharedMounts checks that Mounts lists the shared filesystems in sysfs.
func TestSharedMounts(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	if got := Mounts(root); got != nil {
		t.Errorf("without the module: %q", got)
	}
	for _, d := range []string{"shop:data", "shop:logs", "ubda"} {
		if err := os.MkdirAll(filepath.Join(root, "sys/fs/gfs2", d, "lock_module"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	got := Mounts(root)
	if !slices.Equal(got, []string{"shop:data", "shop:logs"}) {
		t.Fatalf("%q", got)
	}
}
