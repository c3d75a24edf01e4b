// Package block defines the storage beneath a logical unit: a flat array of bytes with explicit
// durability. It contains the Device interface, its capabilities and its errors. The backing stores
// are subpackages (file, mem, nbd, replica), and each of them passes the test suite in
// block/blocktest.
//
// The package is independent of SCSI and of the cluster.
package block

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Device is a block device. All offsets and lengths are in bytes and must be multiples of
// BlockSize, or the call returns ErrMisaligned. A range outside [0, Size) returns ErrOutOfRange and
// has no effect.
//
// Calls may be concurrent. The caller must order overlapping ranges (the target has a range lock),
// because a device may interleave concurrent overlapping writes at BlockSize boundaries. A device
// does not retain byte slices after a call returns.
//
// A nil error from WriteAt, Unmap or WriteZeroes means that the change is visible to every later
// read. The change is durable only with FUA, or after a later Flush has returned nil. Once a flush
// has failed, all later flushes fail (ErrFlushFailed), because Linux may have marked the lost pages
// clean and a successful retry would prove nothing.
//
// I/O may still be running in the kernel when ctx is canceled. A call does not return until the I/O
// that it issued has completed, so waiting for all calls really drains the device.
type Device interface {
	Info() Info
	// ReadAt fills p with the data at off.
	ReadAt(ctx context.Context, p []byte, off int64) error
	// WriteAt writes p at off; with FUA it is durable when the call returns nil.
	WriteAt(ctx context.Context, p []byte, off int64, fl Flags) error
	// Flush makes every write that returned before the call durable.
	Flush(ctx context.Context) error
	// Unmap deallocates the range. Later reads return zeroes if Caps.UnmapZeroes is set, and
	// otherwise arbitrary but stable data.
	Unmap(ctx context.Context, off, n int64) error
	// WriteZeroes makes the range read as zeroes. With MayUnmap it may deallocate the range.
	// Otherwise the range stays allocated.
	WriteZeroes(ctx context.Context, off, n int64, fl Flags) error
	// Extents describes [off, off+n) as adjacent runs, in order, without gaps.
	// The first starts at off and the last ends at off+n.
	Extents(ctx context.Context, off, n int64) ([]Extent, error)
	// Close waits for all calls in flight, flushes, and releases the device. It returns the error
	// of the flush.
	Close() error
}

// Flags modify a write.
type Flags uint8

// The values are part of the replication protocol, so new flags must only be appended.
const (
	FUA      Flags = 1 << iota // durable before return
	MayUnmap                   // WriteZeroes may deallocate
	// Repair marks a write that replaces damage with the data that the range should already have.
	// Snapshots do not preserve the damage.
	Repair
)

// Info describes a device. All fields are constant until a resize.
type Info struct {
	Size      int64 // bytes, a multiple of BlockSize
	BlockSize int   // logical block in bytes: 512 or 4096
	PhysBlock int   // physical block in bytes, >= BlockSize; the efficient write size and alignment
	MaxUnmap  int64 // bytes in one Unmap, 0 = no limit
	Caps      Caps
}

// Caps lists the capabilities of a backing store.
type Caps struct {
	Thin        bool // Unmap deallocates
	UnmapZeroes bool // unmapped blocks read as zeroes (LBPRZ)
	WriteCache  bool // a power loss before Flush may lose writes without FUA (WCE)
	ReadOnly    bool
	// Fences means that the store itself rejects writes from an older epoch (see package replica).
	// Without it, a volume moves only after confirmation that the previous writer is dead (SAFETY
	// §1.3).
	Fences bool
}

// Extent is a run of blocks that are either all mapped or all unmapped.
type Extent struct {
	Off, Len int64
	Mapped   bool
}

// Device errors. Callers test for them with errors.Is, and the SCSI layer maps them to sense data
// (target/sense.go).
var (
	ErrOutOfRange  = errors.New("range outside the device")
	ErrMisaligned  = errors.New("offset or length is not a multiple of the block size")
	ErrNoSpace     = errors.New("no space left on the backing store")                 // 07/27/07
	ErrReadOnly    = errors.New("device is read-only")                                // 07/27/00
	ErrMedium      = errors.New("medium error")                                       // 03/11/00, 03/0C/00
	ErrChecksum    = fmt.Errorf("%w: checksum does not match", ErrMedium)             // 03/11/00
	ErrFlushFailed = fmt.Errorf("%w: an earlier flush failed", ErrMedium)             // 03/0C/00, sticky
	ErrClosed      = errors.New("device is closed")                                   // 02/04/0C
	ErrFenced      = errors.New("write rejected because the writer's epoch is stale") // session reset
	// ErrPartialWrite means that a write was refused because the store cannot read the rest of a 4
	// KiB unit that the write only partly covers. The store has not failed, and a write of the
	// whole unit repairs it. The cause is in the same error chain.
	ErrPartialWrite = errors.New("cannot read the rest of a partially written block")
	// ErrUnreachable means that the backend is not responding but may recover. No acknowledged
	// write is in doubt.
	ErrUnreachable = errors.New("the backing store is not responding") // 02/04/0C
)

// Failer is a device that can fail permanently while it is open, either after a failed flush or
// when the connection to its backend breaks with acknowledged writes unflushed. Failed returns nil
// until then, and never again afterwards.
type Failer interface{ Failed() error }

// Wrapper is a device on top of another.
type Wrapper interface{ Inner() Device }

// Resizer is a device that can grow to size bytes. It never shrinks.
type Resizer interface{ Resize(size int64) error }

// Starter is a device with asynchronous writes, which is useful when writes wait for other nodes.
// Such writes need no goroutine each, and are sent in batches.
type Starter interface {
	// Starts reports whether StartWrite is currently worthwhile. If not, callers should use
	// WriteAt.
	Starts() bool
	// StartWrite is the asynchronous form of WriteAt. It reports the result to end, from any
	// goroutine and possibly before StartWrite returns. The device owns p until then. The write
	// might not begin until Push is called.
	StartWrite(p []byte, off int64, fl Flags, end Ender)
	// Push submits all started requests. It may wait for local stores, but for nothing else.
	Push()
}

// ReadStarter is a Starter that also supports asynchronous reads, because its I/O does not occupy a
// thread.
type ReadStarter interface {
	Starter
	// StartsReads reports whether asynchronous reads are currently available.
	StartsReads() bool
	// Waits reports whether writes currently depend on anything other than the local store. If not,
	// ReadAt and WriteAt are more efficient for a single command.
	Waits() bool
	// StartRead is the asynchronous form of ReadAt, and works like StartWrite. A store beneath
	// another device succeeds only with verified data (see Vouched).
	StartRead(p []byte, off int64, end Ender)
}

// FlushStarter is a ReadStarter that also supports asynchronous flushes, which is worthwhile while Waits
// reports true.
type FlushStarter interface {
	ReadStarter
	// StartFlush is the asynchronous form of Flush, and works like StartWrite.
	StartFlush(end Ender)
}

// Boot is a time measured from the kernel's boot.
type Boot = env.Boot

// Ender receives the result of an asynchronous request. Its methods must not block.
type Ender interface {
	// Ended is called once per request. Requests that complete together share the same now, because
	// reading the clock is a system call.
	Ended(err error, now Boot)
	// Told is called after Ended has been called for all requests that completed together.
	Told()
}

// Failed returns the permanent error of d, or of the first device beneath it that is a Failer.
func Failed(d Device) error {
	for d != nil {
		if f, ok := d.(Failer); ok {
			return f.Failed()
		}
		w, ok := d.(Wrapper)
		if !ok {
			return nil
		}
		d = w.Inner()
	}
	return nil
}

// Check returns ErrMisaligned or ErrOutOfRange if the range is not valid for the device.
func (i Info) Check(off, n int64) error {
	bs := int64(i.BlockSize)
	switch {
	case off < 0 || n < 0 || off > i.Size || n > i.Size-off:
		return fmt.Errorf("%w: range [%d,+%d), device size %d", ErrOutOfRange, off, n, i.Size)
	case off%bs != 0 || n%bs != 0:
		return fmt.Errorf("%w: range [%d,+%d), block size %d", ErrMisaligned, off, n, bs)
	}
	return nil
}
