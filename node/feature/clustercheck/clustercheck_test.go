package clustercheck

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestOneCheckRunsAtATime(t *testing.T) {
	var c claim
	for i, step := range []struct {
		run          string
		at, lifetime time.Duration
		admitted     bool
	}{
		{"a", 1, 10, true}, {"b", 5, 10, false}, {"b", 6, 0, false}, {"a", 8, 10, true}, {"b", 12, 10, false},
		{"b", 18, 10, true}, {"a", 19, 10, false}, {"b", 20, 0, true}, {"a", 20, 10, true},
	} {
		if err := c.extend(step.run, env.Boot(step.at), step.lifetime); (err == nil) != step.admitted {
			t.Errorf("step %d: %v", i, err)
		}
	}
}

func TestTheTestFileLeavesTheReserves(t *testing.T) {
	for _, total := range []int64{64 << 20, 1 << 30, 100 << 30, 16 << 40} {
		for free := total; free > 0; free = free * 9 / 10 {
			size := testFileSize(free, total)
			low := leader.IsLowOnSpace(lease.DiskSpace{Volumes: api.Space{Free: free - size, Size: total}})
			if size > 0 && (file.Spare(free-size, total) < 0 || low) || free == total && size == 0 {
				t.Errorf("%d bytes with %d of %d free", size, free, total)
			}
		}
	}
}

func TestNothingIsWrittenWithoutTheDiskOrItsSpace(t *testing.T) {
	dir := volumedir.Dir{Path: filepath.Join(t.TempDir(), "volumes"), DataDir: t.TempDir()}
	t.Run("full", func(t *testing.T) {
		testproc.SmallFS(t, dir.Path, "16m")
		if err := dir.Claim(); err != nil {
			t.Fatal(err)
		}
		if got := measure(t.Context(), dir); got != (api.DiskMeasurement{Path: dir.Path, Full: true}) {
			t.Errorf("got %+v", got)
		}
	})
	testproc.NeedRoot(t, "it mounts a filesystem")
	if got := measure(t.Context(), dir); got != (api.DiskMeasurement{Path: dir.Path, Unmounted: true}) {
		t.Errorf("got %+v", got)
	}
	if files, _ := os.ReadDir(dir.Path); len(files) > 0 {
		t.Errorf("the mount point has the files %v", files)
	}
}

func TestRequirementsFollowTheUses(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	packages, modules := requirements([]string{"gfs2", "lvm", "gfs2"})
	if len(packages) != 3 || !slices.Contains(packages, "lvm2") {
		t.Errorf("the missing packages are %v", packages)
	}
	if want := []string{"dlm", "dm_multipath", "gfs2", "iscsi_tcp"}; !slices.Equal(modules, want) {
		t.Errorf("the modules are %v, want %v", modules, want)
	}
}
