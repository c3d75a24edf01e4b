package file

import (
	"context"
	"unsafe"

	"golang.org/x/sys/unix"
)

// XFS allocates only the blocks that a direct write covers, so random writes leave a file with one extent for
// every few blocks, and long reads become random too. With an extent size hint, XFS allocates aligned pieces of
// that size, and marks the unused part as unwritten.

// The interface of linux/fs.h.
const (
	ioctlGetAttributes = 0x801C581F
	ioctlSetAttributes = 0x401C5820
	flagExtentSize     = 0x800
)

// attributes is struct fsxattr.
type attributes struct {
	flags, extentSize uint32
	_                 [5]uint32
}

func (a *attributes) ioctl(fd int, request uintptr) error {
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(a))); e != 0 {
		return e
	}
	return nil
}

// extentHintOf returns the extent size hint of a file in bytes, or 0 if it has none.
func extentHintOf(fd int) int64 {
	var a attributes
	if filesystemOf(fd).sysfs != "xfs" || a.ioctl(fd, ioctlGetAttributes) != nil || a.flags&flagExtentSize == 0 {
		return 0
	}
	return int64(a.extentSize)
}

// setExtentHint gives an empty file on XFS a hint, unless it has inherited one from its directory.
func setExtentHint(fd int, size int64) error {
	if size == 0 || filesystemOf(fd).sysfs != "xfs" {
		return nil
	}
	var a attributes
	if err := a.ioctl(fd, ioctlGetAttributes); err != nil || a.flags&flagExtentSize != 0 {
		return err
	}
	a.flags, a.extentSize = a.flags|flagExtentSize, uint32(size)
	return a.ioctl(fd, ioctlSetAttributes)
}

// allocationOf returns the range for which a write may allocate space.
func (s *File) allocationOf(off, n int64) gap {
	if s.hint == 0 {
		return gap{off, off + n}
	}
	return gap{off / s.hint * s.hint, (off + n + s.hint - 1) / s.hint * s.hint}
}

// freeEdges frees the hinted pieces at both ends of a discarded range if they no longer hold any data. A write
// and the discard of the same blocks would otherwise leave the rest of their piece allocated.
func (s *File) freeEdges(ctx context.Context, off, n int64) error {
	around := s.allocationOf(off, n)
	for _, edge := range []gap{{around.from, off}, {off + n, around.to}} {
		if edge.from == edge.to {
			continue
		}
		piece := s.allocationOf(edge.from, edge.to-edge.from)
		unused, err := s.isUnused(ctx, piece)
		if err == nil && unused {
			err = s.freeIfEmpty(ctx, piece.from, min(piece.to, s.Info().Size)-piece.from)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isUnused reports whether a range has space that a discard may free, and no data.
func (s *File) isUnused(ctx context.Context, g gap) (unused bool, err error) {
	if err := s.enter(ctx); err != nil {
		return false, err
	}
	defer s.life.RUnlock()
	err = eachExtent(s.fd, g.from, g.to, func(_, _ int64, flags uint32) bool {
		unused = flags&extentUnwritten != 0
		return unused
	})
	return unused && !s.keep.Load(), err
}
