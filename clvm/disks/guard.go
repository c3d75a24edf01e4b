package disks

import (
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Allocation is a range of a disk, in bytes, that holds the data of a logical volume.
type Allocation struct {
	Offset, Length int64
	Volume         string // Volume is the name of the logical volume, for messages.
}

// ErrAllocated reports a write that would have changed the data of a logical volume.
var ErrAllocated = errors.New("the range belongs to a logical volume")

// guard holds the allocations of a disk before and after the current change.
type guard struct{ before, after []Allocation }

// Protect declares the ranges that logical volumes occupy on the disk before and after the current
// change. From then on WriteAt refuses to touch any of them. Zero and CopyFrom may fill a range
// that the change allocates, and Discard may discard a range that the change frees.
func (d *Disk) Protect(before, after []Allocation) { d.guard = &guard{before, after} }

// Protected reports whether WriteAt would refuse the range because of Protect.
func (d *Disk) Protected(off, n int64) bool {
	return errors.Is(d.checkWrite(write{kind: writeBytes, off: off, n: n}), ErrAllocated)
}

type writeKind uint8

const (
	writeBytes writeKind = iota
	writeZeros
	writeCopy
	writeDiscard
)

// write is one change of n bytes at off.
type write struct {
	disk   *Disk
	kind   writeKind
	off, n int64
	data   []byte // data is the content of a writeBytes.
	source *Disk  // source and from are the origin of a writeCopy.
	from   int64
}

// checkWrite returns an error if the write lies outside the disk or touches protected data.
func (d *Disk) checkWrite(w write) error {
	if d.guard == nil {
		return nil
	}
	if w.off < 0 || w.off+w.n > d.Size {
		return fmt.Errorf("%s: refusing to write %d bytes at offset %d: the device has %d bytes", d.Path, w.n, w.off, d.Size)
	}
	var protected []Allocation
	if w.kind != writeDiscard {
		protected = d.guard.before
	}
	if w.kind == writeBytes || w.kind == writeDiscard {
		protected = slices.Concat(protected, d.guard.after)
	}
	// A device with larger sectors rewrites the whole sector.
	from, to := w.off/d.Sector()*d.Sector(), (w.off+w.n+d.Sector()-1)/d.Sector()*d.Sector()
	for _, a := range protected {
		if from < a.Offset+a.Length && a.Offset < to {
			return fmt.Errorf("%s: refusing to write %d bytes at offset %d: %w (%s)",
				d.Path, w.n, w.off, ErrAllocated, a.Volume)
		}
	}
	return nil
}

// submit records the write if the disk belongs to a plan, and otherwise checks and executes it.
func (d *Disk) submit(w write) error {
	w.disk = d
	if d.plan != nil {
		w.data = slices.Clone(w.data)
		d.plan.record(w)
		return nil
	}
	if err := d.checkWrite(w); err != nil {
		return err
	}
	return w.execute()
}

// WriteAt implements io.WriterAt.
func (d *Disk) WriteAt(p []byte, off int64) (int, error) {
	if err := d.submit(write{kind: writeBytes, off: off, n: int64(len(p)), data: p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Zero fills a range with zeros.
func (d *Disk) Zero(off, n int64) error { return d.submit(write{kind: writeZeros, off: off, n: n}) }

// CopyFrom copies n bytes at from on source to off on this disk.
func (d *Disk) CopyFrom(source *Disk, from, off, n int64) error {
	return d.submit(write{kind: writeCopy, off: off, n: n, source: source, from: from})
}

// Discard marks a range of the device as unused. It does nothing on a device that does not support
// discards.
func (d *Disk) Discard(off, n int64) error {
	return d.submit(write{kind: writeDiscard, off: off, n: n})
}

func (w write) execute() error {
	switch w.kind {
	case writeBytes:
		return w.disk.write(w.data, w.off)
	case writeDiscard:
		return w.disk.discard(w.off, w.n)
	}
	buffer := aligned(min(w.n, 1<<20))
	for done := int64(0); done < w.n; {
		part := buffer[:min(int64(len(buffer)), w.n-done)]
		if w.kind == writeCopy {
			if _, err := w.source.ReadAt(part, w.from+done); err != nil {
				return fmt.Errorf("read %s at offset %d: %w", w.source.Path, w.from+done, err)
			}
		}
		if err := w.disk.write(part, w.off+done); err != nil {
			return err
		}
		done += int64(len(part))
	}
	return nil
}

func (d *Disk) discard(off, n int64) (err error) {
	if d.sector == 0 {
		err = unix.Fallocate(int(d.f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
	} else {
		span := [2]uint64{uint64(off), uint64(n)}
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, d.f.Fd(), unix.BLKDISCARD,
			uintptr(unsafe.Pointer(&span))); errno != 0 {
			err = errno
		}
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}
