package file

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// allocateStep is the most that one call of fallocate allocates or frees, because the call blocks
// other writes to the file.
const allocateStep = 64 << 20

// Unallocated returns how many of the first size bytes of a file have no disk space. size may exceed
// the file's length. It returns errors.ErrUnsupported for a copy-on-write filesystem, where
// allocated space does not guarantee that a write succeeds.
func Unallocated(path string, size int64) (missing int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	fd := int(f.Fd())
	if filesystemOf(fd).copyOnWrite {
		return 0, fmt.Errorf("%w: the filesystem needs new blocks for every write", errors.ErrUnsupported)
	}
	_, missing, err = findGaps(fd, size)
	return missing, err
}

// Allocate durably allocates disk space for the first size bytes of a file, which may be in use. It
// changes neither the contents nor the length of the file.
func Allocate(ctx context.Context, path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	fd := int(f.Fd())
	// Only the gaps are allocated, because a full XFS also refuses to allocate a range that has space.
	gaps, _, err := findGaps(fd, size)
	if len(gaps) == 0 {
		return err
	}
	for _, g := range gaps {
		for off := g.from; off < g.to; {
			n := min(g.to-off, allocateStep)
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, off, n); err == nil {
				off += n
			} else if !errors.Is(err, unix.EINTR) {
				return fmt.Errorf("allocate %s: %w", path, wrap(err))
			}
		}
	}
	return wrap(f.Sync())
}

// gap is a range of a file that may have no disk space.
type gap struct{ from, to int64 }

// findGaps returns the gaps in the first size bytes of a file, and how many bytes they lack.
func findGaps(fd int, size int64) (gaps []gap, missing int64, err error) {
	at := int64(0)
	add := func(to int64) {
		if to > at {
			gaps, missing = append(gaps, gap{at, to}), missing+to-at
		}
	}
	err = eachExtent(fd, 0, size, func(from, to int64, _ uint32) bool {
		add(from)
		at = to
		return true
	})
	if unsupported(err) { // tmpfs has no FIEMAP, but counts only data blocks
		if missing = size - allocatedBytes(fd); missing <= 0 {
			return nil, 0, nil
		}
		return []gap{{0, size}}, missing, nil
	}
	if err != nil {
		return nil, 0, fmt.Errorf("find the allocated extents: %w", wrap(err))
	}
	add(size)
	return gaps, missing, nil
}

// allocatedBytes returns the disk space of a file, or 0 if it is unknown.
func allocatedBytes(fd int) int64 {
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// KeepAllocated changes Options.KeepAllocated. When it returns, no discard with the old setting is
// still running.
func (s *File) KeepAllocated(keep bool) {
	if s.keep.Load() != keep {
		s.life.Lock()
		defer s.life.Unlock()
		s.keep.Store(keep)
	}
}

// zeroInPlace makes a range read as zeroes without freeing its blocks.
func (s *File) zeroInPlace(ctx context.Context, off, n int64) error {
	extents, err := s.extents(off, n, false)
	for _, e := range extents {
		if !e.Mapped || err != nil {
			continue
		}
		// XFS frees the blocks and then allocates others, which could fail on a nearly full disk.
		if !s.hasFreeSpace(e.Len) || s.fallocate(unix.FALLOC_FL_ZERO_RANGE, e.Off, e.Len) != nil {
			err = s.writeZeroes(ctx, e.Off, e.Len)
		}
	}
	return err
}

// FreeTail frees the space that Allocate has allocated past the end of the file.
func (s *File) FreeTail(ctx context.Context) error {
	if err := s.enter(ctx); err != nil { // excludes Resize
		return err
	}
	defer s.life.RUnlock()
	size, err := deviceSize(s.fd)
	if err != nil {
		return err
	}
	tail := false
	err = eachExtent(s.fd, (size+1<<20)&^(1<<20-1), size+1<<30, func(int64, int64, uint32) bool { tail = true; return false })
	if tail || unsupported(err) && allocatedBytes(s.fd) > size {
		return wrap(s.f.Truncate(size))
	}
	return nil
}

// FreeUnwritten frees the space of the ranges that were allocated but hold no data.
func (s *File) FreeUnwritten(ctx context.Context) error {
	for off := int64(0); off < s.Info().Size; {
		n := min(allocateStep, s.Info().Size-off)
		extents, err := s.Extents(ctx, off, n)
		if err != nil {
			return err
		}
		for _, e := range extents {
			if !e.Mapped {
				if err := s.freeIfEmpty(ctx, e.Off, e.Len); err != nil {
					return err
				}
			}
		}
		off += n
	}
	return s.FreeTail(ctx)
}

// freeIfEmpty punches the parts of a range that hold no data. It waits for all I/O and blocks new
// I/O, so that no write lands between the check and the punch.
func (s *File) freeIfEmpty(ctx context.Context, off, n int64) error {
	s.life.Lock()
	defer s.life.Unlock()
	if s.closed || ctx.Err() != nil {
		return errors.Join(ctx.Err(), os.ErrClosed)
	}
	if s.keep.Load() { // the space was reserved in the meantime
		return nil
	}
	extents, err := s.extents(off, n, false)
	for _, e := range extents {
		if !e.Mapped && err == nil {
			err = wrap(s.fallocate(unix.FALLOC_FL_PUNCH_HOLE, e.Off, e.Len))
		}
	}
	return err
}
