package control

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// measureSpace periodically measures the free space for replicas and for the Raft log, and records
// on disk that the node is alive. It runs in its own goroutine, so that a hung filesystem cannot
// cost the node its lease.
func (m *member) measureSpace(ctx context.Context) {
	volumes, data := m.d.cfg.VolumeDir(), m.d.cfg.DataDir
	var r lease.DiskSpace
	for {
		m.measureReplicas()
		r.Deleted = m.deletedHere() // measure before the free space, so that nothing counts twice
		r.Volumes, r.Data = spaceOf(volumes), spaceOf(data)
		for _, n := range r.Deleted {
			r.Volumes.Deleted += n
		}
		m.meter.Measure(&m.d.cfg, r.Volumes.Deleted)
		m.d.keepReserve(r.Data)
		allocateRaftLog(ctx, raftDir(m.d.cfg), r.Data)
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
		m.space.Store(&now)
		m.partitions.NoteLeased(ctx)
		m.partitions.NoteWrites()
		if m.sleepUnlessFilling(ctx, pause, r.Volumes.Free) != nil {
			return
		}
	}
}

// sleepUnlessFilling sleeps for pause, but returns early once the free space in the volume directory has fallen
// by an eighth of free. The leader would otherwise admit a restore that no longer fits.
func (m *member) sleepUnlessFilling(ctx context.Context, pause time.Duration, free int64) error {
	const step = 500 * time.Millisecond
	for end := m.d.clock.Now().Add(pause); ; {
		err := m.d.clock.Sleep(ctx, min(step, pause))
		if err != nil || m.d.clock.Now() >= end || spaceOf(m.d.cfg.VolumeDir()).Free < free-free/8 {
			return err
		}
	}
}

// deletedHere returns the bytes that the local replicas of deleted volumes occupy, by volume UUID.
// It returns nil if no volume can still be undeleted.
func (m *member) deletedHere() map[string]int64 {
	var st *storage.State
	m.cluster.Read(func(v machines.View) { st = v.Storage.Shared() })
	if len(st.Deleted) == 0 {
		return nil
	}
	return allocatedWithSnapshots(m.d.cfg.VolumeDir(), func(id string) bool { return st.Deleted[id] != nil || st.Gone[id] != nil })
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
