package capacity

import (
	"errors"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
)

// NoWarningEnv names the environment variable that disables the warning if it is not empty. The
// tests set it, because their clusters must be healthy however full the machine's disk is, and
// share configuration files with releases that refuse storage.warn_percent.
const NoWarningEnv = "BLOCKHOUSE_NO_DISK_WARNING"

// Report is the fill level of a node's filesystems. api.NodeCapacity describes the fields.
type Report struct {
	Volumes *api.DiskUsage `json:"volumes,omitempty"`
	Data    *api.DiskUsage `json:"data,omitempty"`
	// SystemDisk is set if the volume directory is on the filesystem of the operating system, unless
	// the node's warnings about space are disabled.
	SystemDisk bool `json:"system_disk,omitempty"`
}

// Meter measures the filesystems of this node. The zero value is ready to use.
type Meter struct {
	last atomic.Pointer[Report]
}

// Report returns the last measurement without blocking. The caller must not change it.
func (m *Meter) Report() Report {
	if r := m.last.Load(); r != nil {
		return *r
	}
	return Report{}
}

// Measure takes a measurement. The argument deleted is the space that deleted volumes occupy.
// Measure blocks while a filesystem hangs, and must not be called concurrently.
func (m *Meter) Measure(cfg *config.Config, deleted int64) {
	warn := cfg.Storage.WarnPercent
	if os.Getenv(NoWarningEnv) != "" {
		warn = 0
	}
	before := m.Report()
	var now Report
	if cfg.Roles.Storage {
		now.Volumes = measure(cfg.VolumeDir(), deleted, warn, before.Volumes)
		now.SystemDisk = warn > 0 && OnSystemDisk(cfg.VolumeDir())
	}
	if now.Volumes == nil || !sameFilesystem(cfg.VolumeDir(), cfg.DataDir) {
		now.Data = measure(cfg.DataDir, 0, warn, before.Data)
	}
	m.last.Store(&now)
}

// measure returns the fill level of the filesystem of dir, or nil if it cannot be determined.
func measure(dir string, deleted int64, warn int, before *api.DiskUsage) *api.DiskUsage {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	for errors.Is(err, unix.EINTR) {
		err = unix.Statfs(dir, &st)
	}
	if err != nil || st.Blocks == 0 {
		return nil
	}
	u := usageOf(&st, deleted, warn, before != nil && before.Filling)
	u.Path = dir
	return &u
}

// usageOf computes the fill level as df does, so reserved blocks count as neither used nor free.
func usageOf(st *unix.Statfs_t, deleted int64, warn int, wasFilling bool) api.DiskUsage {
	occupied, free := int64(st.Blocks-min(st.Bfree, st.Blocks))*st.Bsize, int64(st.Bavail)*st.Bsize
	deleted = min(deleted, occupied)
	u := api.DiskUsage{Size: occupied + free, Used: occupied - deleted, Reclaimable: deleted, Free: free, WarnPercent: warn}
	level := warn
	if wasFilling {
		level = clearPercent(warn)
	}
	u.Filling = warn > 0 && u.Percent() >= level
	return u
}

// clearPercent returns the fill level below which a warning clears. The distance from the warning
// level keeps a disk that hovers around that level from raising one warning after another.
func clearPercent(warn int) int { return warn - min(3, warn/2) }

func sameFilesystem(a, b string) bool {
	var x, y unix.Stat_t
	return unix.Stat(a, &x) == nil && unix.Stat(b, &y) == nil && x.Dev == y.Dev
}
