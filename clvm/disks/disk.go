// Package disks finds and opens the block devices and regular files that hold physical volumes.
// Block devices are opened with O_DIRECT, because other hosts write to them.
//
// Every write passes through Disk, which refuses writes that would touch the data of a logical
// volume (see Protect) or a component of another device. A Plan validates all writes of a command
// before it executes the first.
package disks

import (
	"errors"
	"fmt"
	"io"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/kernel/rawdev"
)

// Disk is an open device or file. Offsets and lengths must be multiples of 512, regardless of the
// device's sector size.
type Disk struct {
	Path   string
	Size   int64
	f      *os.File
	sector int64 // sector size of the device; 0 for a file
	how    How
	medium Medium
	by     *Search
	plan   *Plan
	guard  *guard
}

// Medium receives writes in place of a device. Tests use it to drop unflushed writes.
type Medium interface {
	io.WriterAt
	Flush() error
}

// ErrKind is returned for a path that is neither a block device nor a regular file.
var ErrKind = errors.New("not a block device or a regular file")

// How is the mode in which a disk is opened.
type How uint8

// The open modes.
const (
	Read How = iota
	Write
	// Alone is like Write, but fails if the device is mounted or otherwise in use.
	Alone
)

// Open opens a block device or a file.
func Open(path string, how How) (*Disk, error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	block := st.Mode()&os.ModeDevice != 0 && st.Mode()&os.ModeCharDevice == 0
	if !block && !st.Mode().IsRegular() {
		return nil, fmt.Errorf("open %s: %w", path, ErrKind)
	}
	flags := unix.O_CLOEXEC
	if how != Read {
		flags |= os.O_RDWR
	}
	if block {
		flags |= unix.O_DIRECT
		if how == Alone {
			flags |= unix.O_EXCL // defined only for block devices; see open(2)
		}
	}
	fd, err := unix.Open(path, flags, 0) // os.OpenFile would probe whether it is pollable
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	if how == Alone {
		if err := rawdev.Lock(f); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	d := &Disk{Path: path, Size: st.Size(), f: f, how: how}
	if block {
		n, err := unix.IoctlGetInt(int(f.Fd()), unix.BLKSSZGET)
		if err == nil {
			d.Size, err = f.Seek(0, io.SeekEnd)
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("get the size of %s: %w", path, err), f.Close())
		}
		d.sector = int64(n)
	}
	return d, nil
}

// Writable reopens the disk for reading and writing. Disks that are only scanned are never opened
// for writing, because closing such a descriptor makes udev probe the device again.
func (d *Disk) Writable() error {
	if d.how != Read {
		return nil
	}
	if err := d.by.checkNotMember(d.Path); err != nil {
		return err
	}
	w, err := Open(d.Path, Write)
	if err != nil {
		return err
	}
	a, err1 := d.f.Stat()
	b, err2 := w.f.Stat()
	if err := errors.Join(err1, err2); err != nil || !os.SameFile(a, b) {
		return errors.Join(fmt.Errorf("%s refers to a different device than when it was scanned", d.Path), err, w.Close())
	}
	old := d.f
	d.f, d.how = w.f, Write
	return old.Close()
}

// align is a memory alignment that satisfies O_DIRECT on any device.
const align = 4096

// aligned returns a buffer of n bytes that is aligned for O_DIRECT.
func aligned(n int64) []byte {
	b := make([]byte, n+align)
	skip := -int64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) & (align - 1)
	return b[skip : skip+n : skip+n]
}

// direct reports whether the I/O can be passed to the device without a bounce buffer.
func (d *Disk) direct(p []byte, off int64) bool {
	return d.sector == 0 || len(p) > 0 && uintptr(unsafe.Pointer(unsafe.SliceData(p)))&(align-1) == 0 &&
		off%d.sector == 0 && int64(len(p))%d.sector == 0
}

// sectorRange widens a range to whole sectors of the device.
func (d *Disk) sectorRange(off int64, n int) (from, to int64) {
	return off / d.sector * d.sector, (off + int64(n) + d.sector - 1) / d.sector * d.sector
}

// Reach returns an error if the disk cannot be read now. It bypasses the page cache.
func (d *Disk) Reach() error {
	if d.sector == 0 {
		if err := unix.Fadvise(int(d.f.Fd()), 0, align, unix.FADV_DONTNEED); err != nil {
			return fmt.Errorf("read %s: %w", d.Path, err)
		}
	}
	_, err := d.ReadAt(aligned(align), 0)
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("read %s: %w", d.Path, io.ErrUnexpectedEOF)
	}
	return err
}

// ReadAt implements io.ReaderAt.
func (d *Disk) ReadAt(p []byte, off int64) (int, error) {
	n, err := d.read(p, off)
	if d.plan != nil {
		d.plan.overlay(d, p[:n], off)
	}
	return n, err
}

func (d *Disk) read(p []byte, off int64) (int, error) {
	if d.direct(p, off) {
		return d.f.ReadAt(p, off)
	}
	from, to := d.sectorRange(off, len(p))
	b := aligned(to - from)
	n, err := d.f.ReadAt(b, from)
	if int64(n) < off-from+int64(len(p)) {
		return 0, errors.Join(err, io.ErrUnexpectedEOF)
	}
	return copy(p, b[off-from:]), nil
}

func (d *Disk) write(p []byte, off int64) (err error) {
	if d.medium != nil {
		_, err = d.medium.WriteAt(p, off)
		return err
	}
	if d.direct(p, off) {
		_, err = d.f.WriteAt(p, off)
		return err
	}
	from, to := d.sectorRange(off, len(p))
	b := aligned(to - from)
	if to-from != int64(len(p)) { // read-modify-write for 4096-byte sectors
		if _, err := d.f.ReadAt(b, from); err != nil {
			return err
		}
	}
	copy(b[off-from:], p)
	_, err = d.f.WriteAt(b, from)
	return err
}

// Flush makes all previous writes durable.
func (d *Disk) Flush() error {
	if d.plan != nil {
		d.plan.recordFlush(d)
		return nil
	}
	if d.medium != nil {
		return d.medium.Flush()
	}
	return unix.Fdatasync(int(d.f.Fd()))
}

// servedByte is the range of the advisory lock that marks a disk from which a volume is served.
const servedByte = 1 << 62

// MarkServed makes Served report true to other processes of this host until the disk is closed.
func (d *Disk) MarkServed() error {
	return filelock.Range{Start: servedByte, Len: 1}.Try(d.f, filelock.Shared)
}

// Served reports whether a volume on the disk is open without device-mapper on this host.
func (d *Disk) Served() bool {
	served, _ := filelock.Range{Start: servedByte, Len: 1}.Conflicts(d.f, filelock.Exclusive)
	return served
}

// Sector returns the sector size of the device in bytes.
func (d *Disk) Sector() int64 { return max(d.sector, 512) }

// Close closes the disk.
func (d *Disk) Close() error { return d.f.Close() }
