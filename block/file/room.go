package file

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// Room keeps the last part of a file system free of the stores on it, for what must be
// written there that no initiator can be refused: the cluster's own log. A store that shares
// it takes no new blocks below that (block.ErrNoSpace); blocks that it has are written.
type Room struct {
	dir  string
	dev  uint64
	left atomic.Int64 // bytes that may be written before the file system is asked again
	ask  sync.Mutex   // one asks at a time, or what is left would be given out to each
}

// Kept is how much of a file system of size bytes a Room keeps.
func Kept(size int64) int64 { return min(256<<20, size/16) }

// NewRoom keeps room in the file system of dir.
func NewRoom(dir string) (*Room, error) {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return nil, fmt.Errorf("keep room in %s: %w", dir, err)
	}
	return &Room{dir: dir, dev: st.Dev}, nil
}

// holds tells whether a file lies where the room is kept.
func (r *Room) holds(fd int) bool {
	var st unix.Stat_t
	return r != nil && unix.Fstat(fd, &st) == nil && st.Dev == r.dev
}

// take tells whether n bytes may be given new blocks.
func (r *Room) take(n int64) bool {
	if r.left.Add(-n) >= 0 {
		return true
	}
	r.ask.Lock()
	defer r.ask.Unlock()
	if r.left.Add(-n) >= 0 { // somebody has asked meanwhile
		return true
	}
	free, size, err := Space(r.dir)
	if err != nil {
		return true // the write itself will tell
	}
	free -= Kept(size)
	// Others write too: the rest is given out in halves.
	r.left.Store(max(free-n, 0) / 2)
	return free >= n
}

// Space is how many bytes the file system of a folder has left, and its size.
func Space(dir string) (free, size int64, err error) {
	var st unix.Statfs_t
	for {
		if err = unix.Statfs(dir, &st); !errors.Is(err, unix.EINTR) {
			break
		}
	}
	if err != nil {
		return 0, 0, fmt.Errorf("ask for the space in %s: %w", dir, err)
	}
	return int64(st.Bavail) * st.Bsize, int64(st.Blocks) * st.Bsize, nil
}

// spare refuses a write that would take from the room that is kept.
func (s *File) spare(off, n int64) error {
	if s.room == nil || s.room.take(n) || s.hasSpace(off, n) {
		return nil
	}
	return fmt.Errorf("%w: what is left of %s is kept for the cluster", block.ErrNoSpace, s.room.dir)
}
