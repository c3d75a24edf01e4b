package hostdisk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

func TestOnlyTheRecordedMountCounts(t *testing.T) {
	t.Parallel()
	const (
		own       = "30 1 253:1 / /srv/shared rw - gfs2 /dev/dm-1 rw\n"
		elsewhere = "31 1 253:1 / /mnt rw - gfs2 /dev/dm-1 rw\n"
		other     = "32 30 253:2 / /srv/shared rw - gfs2 /dev/dm-2 rw\n"
		subtree   = "33 1 253:1 /a /srv/shared rw - gfs2 /dev/dm-1 rw\n"
	)
	for table, want := range map[string]bool{own: true, elsewhere + own: true, other + own: true,
		elsewhere: false, own + other: false, subtree: false} {
		if got := showsFilesystem(mounttable.Parse(table, nil), "/srv/shared", "253:1"); got != want {
			t.Errorf("mounted is %v, want %v, with these mounts:\n%s", got, want, table)
		}
	}
}

// The directory may be one such as /etc, which must not be emptied.
func TestNewFilesystemIsAdvisedAnotherMountPoint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	faults := CheckGFS2(t.Context(), "", dir)
	if len(faults) == 0 || !strings.Contains(faults[len(faults)-1].Next, "--mount") {
		t.Errorf("%+v", faults)
	}
}
