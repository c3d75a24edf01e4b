package tool

import (
	"path/filepath"
	"strings"
	"testing"
)

// fsck and gfs2_grow treat every error of FindMount as "not mounted".
func TestFindMountIgnoresLongLineOfAnotherMount(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	gfs2 := "36 35 8:0 / " + dir + " rw - gfs2 /dev/sda rw\n"
	long := "37 35 0:50 / " + strings.Repeat("/dir", 20_000) + " rw - tmpfs tmpfs rw\n"
	for name, table := range map[string]string{"after": gfs2 + long, "before": long + gfs2} {
		if m, err := FindMount(dir, strings.NewReader(table), t.TempDir()); err != nil || m.Source != "/dev/sda" {
			t.Errorf("long line %s the GFS2 mount: got %+v, %v; want the mount of /dev/sda", name, m, err)
		}
	}
}
