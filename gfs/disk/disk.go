// Package disk opens the storage that holds a GFS2 filesystem: a file, a block device or a
// block.Device (a LUN accessed with the built-in initiator). All three implement one small
// interface, which mkfs, fsck, grow and the other tools use. The package also provides the overlay
// that lets fsck -n repair in memory only.
//
// The package does not interpret the GFS2 format.
package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/kernel/rawdev"
)

// Device provides random access to bytes with explicit durability. Offsets and lengths are
// multiples of Topology().Logical. Methods may be called concurrently, but concurrent writes must
// not overlap. When Flush returns nil, every write that returned before it is durable.
type Device interface {
	io.ReaderAt
	io.WriterAt
	Size() int64 // bytes
	Topology() Topology
	Flush() error
	// Discard notifies the device that the range is no longer needed. If the device does not
	// support discard, it returns ErrNoDiscard and leaves the data unchanged.
	Discard(off, n int64) error
	Close() error
}

// Topology holds the I/O sizes that a device reports, in bytes. Zero means unknown.
type Topology struct {
	Block             bool // a device, not a file
	Logical, Physical int
	MinIO, OptIO      int
}

// Errors returned by Open and Discard.
var (
	ErrNoDiscard = errors.New("device does not support discard")
	ErrKind      = errors.New("neither a block device nor a regular file")
	ErrTooSmall  = errors.New("device is too small")
)

// File is a regular file or a local block device.
type File struct {
	f    *os.File
	size int64
	topo Topology
}

// Open opens path. If write is set, the open is exclusive. It then fails with EBUSY for a block
// device that is mounted or held by another driver, and for a file that clusterd exports.
func Open(path string, write bool) (*File, error) {
	fl := os.O_RDONLY
	if write {
		// O_EXCL without O_CREAT acts on block devices only (open(2)).
		fl = os.O_RDWR | unix.O_EXCL
	}
	f, err := os.OpenFile(path, fl, 0)
	if err != nil {
		return nil, err
	}
	if write {
		err = rawdev.Lock(f)
	}
	var d *File
	if err == nil {
		d, err = newFile(f)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return d, nil
}

// OpenMounted opens the device of a filesystem that is mounted at point, either for reading or for
// writing beyond the current end of the filesystem. It first syncs the filesystem so that the
// kernel's writes are on the device. It also drops the device's page cache, which may be stale
// because filesystems bypass it.
func OpenMounted(path, point string, write bool) (*File, error) {
	m, err := os.Open(point)
	if err != nil {
		return nil, err
	}
	err = unix.Syncfs(int(m.Fd()))
	if !write {
		// A withdrawn filesystem cannot be synced, but it must still be possible to inspect it.
		err = nil
	}
	if err := errors.Join(err, m.Close()); err != nil {
		return nil, fmt.Errorf("sync %s: %w", point, err)
	}
	fl := os.O_RDONLY
	if write {
		fl = os.O_RDWR
	}
	f, err := os.OpenFile(path, fl, 0)
	if err != nil {
		return nil, err
	}
	err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	var d *File
	if err == nil {
		d, err = newFile(f)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return d, nil
}

func newFile(f *os.File) (*File, error) {
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	d := &File{f: f, size: st.Size()}
	switch {
	case st.Mode().IsRegular():
		return d, nil
	case st.Mode()&os.ModeDevice != 0 && st.Mode()&os.ModeCharDevice == 0:
	default:
		return nil, &os.PathError{Op: "open", Path: f.Name(), Err: ErrKind}
	}
	if d.size, err = f.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	}
	if d.size < 1 {
		return nil, &os.PathError{Op: "open", Path: f.Name(), Err: ErrTooSmall}
	}
	fd := int(f.Fd())
	d.topo.Block = true
	// A driver that does not know a value leaves it 0.
	for req, p := range map[uint]*int{
		unix.BLKSSZGET: &d.topo.Logical, unix.BLKPBSZGET: &d.topo.Physical,
		unix.BLKIOMIN: &d.topo.MinIO, unix.BLKIOOPT: &d.topo.OptIO,
	} {
		if n, err := unix.IoctlGetInt(fd, req); err == nil {
			*p = n
		}
	}
	return d, nil
}

func (d *File) ReadAt(p []byte, off int64) (int, error)  { return d.f.ReadAt(p, off) }
func (d *File) WriteAt(p []byte, off int64) (int, error) { return d.f.WriteAt(p, off) }
func (d *File) Size() int64                              { return d.size }
func (d *File) Topology() Topology                       { return d.topo }
func (d *File) Flush() error                             { return d.f.Sync() }
func (d *File) Close() error                             { return d.f.Close() }

// Discard discards a range of a block device. For a regular file it returns ErrNoDiscard.
func (d *File) Discard(off, n int64) error {
	if !d.topo.Block {
		return ErrNoDiscard
	}
	rng := [2]uint64{uint64(off), uint64(n)}
	return ioctlDiscard(d.f.Fd(), &rng)
}

// LUN adapts a block.Device to Device. Its context applies to every call.
type LUN struct {
	ctx context.Context
	d   block.Device
}

// FromBlock wraps d in a LUN. Closing the LUN closes d.
func FromBlock(ctx context.Context, d block.Device) *LUN { return &LUN{ctx, d} }

func (l *LUN) ReadAt(p []byte, off int64) (int, error) {
	if off >= l.Size() {
		return 0, io.EOF
	}
	n := min(int64(len(p)), l.Size()-off)
	if err := l.d.ReadAt(l.ctx, p[:n], off); err != nil {
		return 0, err
	}
	if n < int64(len(p)) {
		return int(n), io.EOF
	}
	return int(n), nil
}

func (l *LUN) WriteAt(p []byte, off int64) (int, error) {
	if err := l.d.WriteAt(l.ctx, p, off, 0); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (l *LUN) Size() int64  { return l.d.Info().Size }
func (l *LUN) Flush() error { return l.d.Flush(l.ctx) }
func (l *LUN) Close() error { return l.d.Close() }

func (l *LUN) Topology() Topology {
	i := l.d.Info()
	return Topology{Block: true, Logical: i.BlockSize, Physical: i.PhysBlock}
}

func (l *LUN) Discard(off, n int64) error {
	i := l.d.Info()
	if !i.Caps.Thin {
		return ErrNoDiscard
	}
	step := n
	if i.MaxUnmap > 0 {
		step = min(step, i.MaxUnmap)
	}
	for n > 0 {
		k := min(step, n)
		if err := l.d.Unmap(l.ctx, off, k); err != nil {
			return fmt.Errorf("discard %d bytes at %d: %w", k, off, err)
		}
		off, n = off+k, n-k
	}
	return nil
}
