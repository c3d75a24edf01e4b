package fusefile

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/bytewise"
)

// disk is the FUSE filesystem. Its root is its only file.
//
// The file behaves like a block device. Its size is fixed, writes past the end fail with ENOSPC,
// and O_TRUNC has no effect. The file bypasses the page cache unless an application maps it, so a
// read returns the volume's current data, and a completed write has reached the volume.
type disk struct {
	fuse.RawFileSystem // returns ENOSYS for all other operations

	ctx      context.Context
	d        *bytewise.Device
	readOnly bool
	owner    fuse.Owner
	since    time.Time
	log      *zap.Logger
}

func (k *disk) String() string { return subtype }

// status converts an error to the errno that the kernel would return for a disk.
func (k *disk) status(op string, off, n int64, err error) fuse.Status {
	switch {
	case err == nil:
		return fuse.OK
	case errors.Is(err, block.ErrNoSpace):
		return fuse.Status(syscall.ENOSPC)
	case errors.Is(err, block.ErrReadOnly):
		return fuse.EROFS
	case errors.Is(err, block.ErrOutOfRange):
		return fuse.EINVAL
	}
	k.log.Error("I/O on the exported file failed", zap.String("operation", op), zap.Int64("offset", off),
		zap.Int64("bytes", n), zap.Error(err))
	return fuse.EIO
}

func (k *disk) attr(out *fuse.Attr) {
	i := k.d.Info()
	*out = fuse.Attr{Ino: fuse.FUSE_ROOT_ID, Size: uint64(i.Size), Blocks: uint64(i.Size / 512),
		Mode:  syscall.S_IFREG | 0o600,
		Nlink: 1, Owner: k.owner, Blksize: uint32(max(i.PhysBlock, 4096))}
	if k.readOnly {
		out.Mode = syscall.S_IFREG | 0o400
	}
	out.SetTimes(&k.since, &k.since, &k.since)
}

// GetAttr returns the current size of the volume. The kernel does not cache the result, because its
// timeout is zero.
func (k *disk) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	k.attr(&out.Attr)
	return fuse.OK
}

// SetAttr accepts timestamps, which it discards, and a size equal to the current size. O_TRUNC does
// not reach SetAttr because of CAP_ATOMIC_O_TRUNC.
func (k *disk) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if n, ok := in.GetSize(); ok && int64(n) != k.d.Info().Size {
		return fuse.EINVAL // like ftruncate(2) on a block device
	}
	if in.Valid&(fuse.FATTR_MODE|fuse.FATTR_UID|fuse.FATTR_GID) != 0 {
		return fuse.EPERM
	}
	k.attr(&out.Attr)
	return fuse.OK
}

func (k *disk) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if k.readOnly && in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		return fuse.EROFS
	}
	out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES
	return fuse.OK
}

func (k *disk) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	off := int64(in.Offset)
	buf = buf[:max(0, min(int64(len(buf)), k.d.Info().Size-off))]
	if len(buf) == 0 {
		return fuse.ReadResultData(nil), fuse.OK
	}
	if st := k.status("read", off, int64(len(buf)), k.d.ReadAt(k.ctx, buf, off)); !st.Ok() {
		return nil, st // with a non-nil result, the library would drop the error
	}
	return fuse.ReadResultData(buf), fuse.OK
}

// Write writes up to the end of the disk.
func (k *disk) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	off := int64(in.Offset)
	data = data[:max(0, min(int64(len(data)), k.d.Info().Size-off))]
	if len(data) == 0 && in.Size > 0 {
		return 0, fuse.Status(syscall.ENOSPC)
	}
	var fl block.Flags
	if in.Flags&(unix.O_DSYNC|unix.O_SYNC) != 0 { // of the file, or of this write (RWF_DSYNC)
		fl = block.FUA
	}
	if st := k.status("write", off, int64(len(data)), k.d.WriteAt(k.ctx, data, off, fl)); !st.Ok() {
		return 0, st
	}
	return uint32(len(data)), fuse.OK
}

// Flush handles close(2), which does not make data durable.
func (k *disk) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status { return fuse.OK }

func (k *disk) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return k.status("fsync", 0, 0, k.d.Flush(k.ctx))
}

// piece is the maximum number of bytes that are zeroed in one call.
const piece = 1 << 30

// Fallocate punches a hole or zeroes a range, as on a block device. In both cases the range then
// reads as zeroes.
func (k *disk) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	var fl block.Flags
	switch in.Mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case unix.FALLOC_FL_PUNCH_HOLE:
		fl = block.MayUnmap
	case unix.FALLOC_FL_ZERO_RANGE:
	default:
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	size := k.d.Info().Size
	off := int64(in.Offset)
	if off < 0 || off >= size {
		return fuse.EINVAL
	}
	end := off + int64(min(in.Length, uint64(size-off)))
	for off < end {
		n := min(end-off, piece-off%piece)
		if st := k.status("fallocate", off, n, k.d.WriteZeroes(k.ctx, off, n, fl)); !st.Ok() {
			return st
		}
		off += n
	}
	return fuse.OK
}

// Lseek finds data and holes.
func (k *disk) Lseek(_ <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	size, off := k.d.Info().Size, int64(in.Offset)
	if in.Whence != unix.SEEK_DATA && in.Whence != unix.SEEK_HOLE {
		return fuse.EINVAL
	}
	if off < 0 || off >= size {
		return fuse.Status(syscall.ENXIO)
	}
	for off < size {
		es, err := k.d.Extents(k.ctx, off, min(size-off, piece))
		if st := k.status("lseek", off, 0, err); !st.Ok() {
			return st
		}
		for _, e := range es {
			if e.Mapped == (in.Whence == unix.SEEK_DATA) {
				out.Offset = uint64(e.Off)
				return fuse.OK
			}
			off = e.Off + e.Len
		}
	}
	if in.Whence == unix.SEEK_DATA {
		return fuse.Status(syscall.ENXIO)
	}
	out.Offset = uint64(size) // every file has an implicit hole at its end
	return fuse.OK
}

func (k *disk) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	*out = fuse.StatfsOut{Blocks: uint64(k.d.Info().Size) / 4096, Bsize: 4096, Frsize: 4096, Files: 1}
	return fuse.OK
}

func owner() fuse.Owner { return fuse.Owner{Uid: uint32(os.Geteuid()), Gid: uint32(os.Getegid())} }
