package control

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// spaceMonitor measures the disk space of this node for its lease renewals.
type spaceMonitor struct {
	base  localnode.Base
	cfg   *config.Config
	meter *capacity.Meter
	// keepReserve is Daemon.keepReserve.
	keepReserve func(data api.Space)
	// noteAlive records on disk that the node is alive.
	noteAlive func(context.Context)

	latest    atomic.Pointer[lease.DiskSpace] // nil before the first measurement
	allocated allocations
}

func newSpaceMonitor(m *member) *spaceMonitor {
	return &spaceMonitor{base: m.base, cfg: &m.d.cfg, meter: &m.meter, keepReserve: m.d.keepReserve,
		noteAlive: func(ctx context.Context) {
			m.partitions.NoteLeased(ctx)
			m.partitions.NoteWrites()
		}}
}

// run periodically measures the free space for replicas and for the Raft log, and records
// on disk that the node is alive. It runs in its own goroutine, so that a hung filesystem cannot
// cost the node its lease.
func (s *spaceMonitor) run(ctx context.Context) {
	volumes, data := s.cfg.VolumeDir(), s.cfg.DataDir
	var r lease.DiskSpace
	for {
		s.measureReplicas()
		r.Deleted = s.deletedHere() // measure before the free space, so that nothing counts twice
		r.Volumes, r.Data = spaceOf(volumes), spaceOf(data)
		for _, n := range r.Deleted {
			r.Volumes.Deleted += n
		}
		s.meter.Measure(s.cfg, r.Volumes.Deleted)
		s.keepReserve(r.Data)
		allocateRaftLog(ctx, raftDir(*s.cfg), r.Data)
		pause := 5 * time.Second
		if len(r.Deleted) > 0 {
			pause = time.Second // the task that frees space needs fresh numbers
		}
		if r.Largest == 0 {
			if r.Largest = largestFile(volumes); r.Largest == 0 && r.Volumes.Size == 0 {
				pause = 100 * time.Millisecond // the storage worker is about to create the directory
			}
		}
		now := r
		s.latest.Store(&now)
		s.noteAlive(ctx)
		if s.sleepUnlessFilling(ctx, pause, r.Volumes.Free) != nil {
			return
		}
	}
}

// sleepUnlessFilling sleeps for pause, but returns early once the free space in the volume directory has fallen
// by an eighth of free. The leader would otherwise admit a restore that no longer fits.
func (s *spaceMonitor) sleepUnlessFilling(ctx context.Context, pause time.Duration, free int64) error {
	const step = 500 * time.Millisecond
	for end := s.base.Clock.Now().Add(pause); ; {
		err := s.base.Clock.Sleep(ctx, min(step, pause))
		if err != nil || s.base.Clock.Now() >= end || spaceOf(s.cfg.VolumeDir()).Free < free-free/8 {
			return err
		}
	}
}

// deletedHere returns the bytes that the local replicas of deleted volumes occupy, by volume UUID.
// It returns nil if no volume can still be undeleted.
func (s *spaceMonitor) deletedHere() map[string]int64 {
	var st *storage.State
	s.base.Cluster().Read(func(v machines.View) { st = v.Storage.Shared() })
	if len(st.Deleted) == 0 {
		return nil
	}
	return allocatedWithSnapshots(s.cfg.VolumeDir(), func(id string) bool { return st.Deleted[id] != nil || st.Gone[id] != nil })
}

// allocatedWithSnapshots is like allocatedIn, but includes the directory of each volume's snapshots.
func allocatedWithSnapshots(dir string, selected func(id string) bool) map[string]int64 {
	out := allocatedIn(dir, selected)
	for id := range out {
		for _, bytes := range allocatedIn(filepath.Join(dir, id+".snap"), func(string) bool { return true }) {
			out[id] += bytes
		}
	}
	return out
}

// allocatedIn returns the bytes that the files of each selected volume occupy in dir.
func allocatedIn(dir string, selected func(id string) bool) map[string]int64 {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil // the storage worker reports problems with the directory
	}
	var out map[string]int64
	for _, f := range files {
		id, _, _ := strings.Cut(f.Name(), ".")
		var st unix.Stat_t
		if !selected(id) || unix.Stat(filepath.Join(dir, f.Name()), &st) != nil {
			continue
		}
		if out == nil {
			out = map[string]int64{}
		}
		out[id] += st.Blocks * 512
	}
	return out
}

func spaceOf(dir string) api.Space {
	free, size, err := file.Space(dir)
	if err != nil {
		return api.Space{}
	}
	return api.Space{Path: dir, Free: free, Size: size}
}

// largestFile returns the maximum file size in dir, up to volumes.MaxSize, or 0 if it cannot be
// determined. Filesystems do not report their limit (16 TiB on ext4), so largestFile probes it with
// an unnamed sparse file.
func largestFile(dir string) int64 {
	fd, err := unix.Open(dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return 0
	}
	f := os.NewFile(uintptr(fd), dir)
	defer f.Close()

	takes := func(size int64) (bool, error) {
		err := f.Truncate(size)
		if errors.Is(err, unix.EFBIG) || errors.Is(err, unix.EINVAL) {
			return false, nil
		}
		return err == nil, err
	}
	if ok, err := takes(volumes.MaxSize); ok || err != nil {
		if err != nil {
			return 0
		}
		return volumes.MaxSize
	}
	const step = 4096
	low, high := int64(0), int64(volumes.MaxSize/step) // low is accepted, high is not
	for high-low > 1 {
		mid := low + (high-low)/2
		ok, err := takes(mid * step)
		if err != nil {
			return 0
		}
		if ok {
			low = mid
		} else {
			high = mid
		}
	}
	return low * step
}
