package file

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// Room reserves the last free space of a filesystem for the Raft log, which must remain writable
// whatever the initiators do. Once only the reserve is left, a store on that filesystem cannot
// allocate new blocks (block.ErrNoSpace), but can still overwrite the blocks that it has.
type Room struct {
	dir  string
	dev  uint64
	left atomic.Int64 // bytes that may be written before the free space is checked again
	ask  sync.Mutex   // serializes the checks, or each caller would be granted the same space
}

// Kept returns the number of bytes that a Room reserves in a filesystem of size bytes.
func Kept(size int64) int64 { return min(256<<20, size/16) }

// Margin returns the free space in addition to Kept that only the writes of hosts may use.
func Margin(size int64) int64 { return min(512<<20, size/32) }

// Spare returns how much of the free space of a filesystem of size bytes can be allocated without
// endangering the Raft log or snapshots. The result is negative if too little is free.
func Spare(free, size int64) int64 { return free - Kept(size) - 2*Margin(size) }

// NewRoom returns a Room for the filesystem that contains dir.
func NewRoom(dir string) (*Room, error) {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return nil, fmt.Errorf("reserve free space in %s: %w", dir, err)
	}
	return &Room{dir: dir, dev: st.Dev}, nil
}

// contains reports whether a file is on the Room's filesystem.
func (r *Room) contains(fd int) bool {
	var st unix.Stat_t
	return r != nil && unix.Fstat(fd, &st) == nil && st.Dev == r.dev
}

// take reports whether n bytes of new blocks may be allocated.
func (r *Room) take(n int64) bool {
	if r.left.Add(-n) >= 0 {
		return true
	}
	r.ask.Lock()
	defer r.ask.Unlock()
	if r.left.Add(-n) >= 0 { // another goroutine has refilled the budget
		return true
	}
	free, size, err := Space(r.dir)
	if err != nil {
		return true // the write itself will report any problem
	}
	free -= Kept(size)
	// Other processes write too, so grant only half of the remaining space at a time.
	r.left.Store(max(free-n, 0) / 2)
	return free >= n
}

// Space returns the free space and the size, in bytes, of the filesystem that contains dir.
func Space(dir string) (free, size int64, err error) {
	var st unix.Statfs_t
	for {
		if err = unix.Statfs(dir, &st); !errors.Is(err, unix.EINTR) {
			break
		}
	}
	if err != nil {
		return 0, 0, fmt.Errorf("get the free space in %s: %w", dir, err)
	}
	return int64(st.Bavail) * st.Bsize, int64(st.Blocks) * st.Bsize, nil
}

// Allocates reports whether a write to a range would take free space of the store's filesystem.
func (s *File) Allocates(off, n int64) bool { return !s.blockDev && !s.hasSpace(off, n) }

// LeavesRoom reports whether the store leaves the last Kept bytes of its filesystem free.
func (s *File) LeavesRoom() bool { return s.room != nil }

// checkReserve returns an error for a write that would use the reserved space.
func (s *File) checkReserve(off, n int64) error {
	if g := s.allocationOf(off, n); s.room == nil || s.room.take(g.to-g.from) || s.hasSpace(off, n) {
		return nil
	}
	return fmt.Errorf("%w: the remaining space in %s is reserved for the cluster's own state", block.ErrNoSpace, s.room.dir)
}
