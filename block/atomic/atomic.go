// Package atomic adds atomic writes (SBC-4 4.29) to a backing store. After a power loss, such a
// write is either complete or undone. The package keeps an undo journal on a second store. The old
// contents of a range are made durable in the journal before the range is overwritten, and are
// restored if the write did not complete.
//
// A store by itself guarantees atomicity for at most one block. The journal turns one write into
// three durable writes, but only WRITE ATOMIC pays this cost.
//
// This is not a general journal. Ordinary writes bypass it, and the caller must serialize
// overlapping writes (see block.Device).
package atomic

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	syncatomic "sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The journal holds one write. This is format 1, which must not change.
//
//	byte 0  magic "BHATOM\x00\x01"     8  crc32c of bytes 12 to 4096+length
//	    12  0                         16  id(16) of the store that it belongs to
//	    32  offset(8)                 40  length(8)
//	  4096  previous contents of [offset, +length) in the store
//
// Any other contents, including zeroes, mean that the journal is empty. Numbers are big endian.
const (
	header = 4096
	// Longest is the maximum length of an atomic write in bytes.
	Longest = 1 << 20
	// JournalSize is the size in bytes that a journal needs.
	JournalSize = header + Longest
)

var (
	none       = block.Alloc(header) // the header of an empty journal
	magic      = [8]byte{'B', 'H', 'A', 'T', 'O', 'M', 0, 1}
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// ErrForeign means that the journal holds a record for another store.
var ErrForeign = errors.New("the journal belongs to a different backing store")

// records pools the record buffers, so that a volume without atomic writes allocates none.
var records = sync.Pool{New: func() any {
	b := block.Alloc(JournalSize)
	return &b
}}

// Device is a store with its journal. It implements block.AtomicWriter.
type Device struct {
	block.Device
	journal block.Device
	id      [16]byte

	mu sync.Mutex // one atomic write at a time

	starter block.ReadStarter // the store, if it implements ReadStarter

	// broken is set if the journal may hold a stale record. All further writes are rejected,
	// because recovery would overwrite them with that record.
	broken syncatomic.Pointer[error]

	undoneOff, undoneLen int64 // range rolled back by Open
}

// Format durably initializes an empty journal. It also allocates the header in a sparse file, so
// that a full disk cannot prevent a record from being cleared.
func Format(ctx context.Context, journal block.Device) error {
	if err := journal.WriteAt(ctx, none, 0, block.FUA); err != nil {
		return fmt.Errorf("create atomic-write journal: %w", err)
	}
	return nil
}

// Open combines a store with its journal, and rolls back any incomplete write. Close closes both
// devices. If Open fails, the caller must close them.
func Open(ctx context.Context, dev, journal block.Device, id [16]byte) (*Device, error) {
	if n := journal.Info().Size; n < JournalSize {
		return nil, fmt.Errorf("open atomic-write journal: size is %d bytes, expected at least %d", n, JournalSize)
	}
	d := &Device{Device: dev, journal: journal, id: id}
	d.starter, _ = dev.(block.ReadStarter)
	if dev.Info().Caps.ReadOnly {
		return d, nil
	}
	if err := d.recover(ctx); err != nil {
		return nil, fmt.Errorf("open atomic-write journal: %w", err)
	}
	return d, nil
}

func (d *Device) recover(ctx context.Context) error {
	h := block.Alloc(header)
	if err := d.journal.ReadAt(ctx, h, 0); err != nil {
		return err
	}
	if !bytes.Equal(h[:8], magic[:]) {
		return nil
	}
	be := binary.BigEndian
	off, n := int64(be.Uint64(h[32:])), int64(be.Uint64(h[40:]))
	if n <= 0 || n > Longest {
		return d.clearRecord(ctx)
	}
	buf := block.Alloc(int(header + n))
	if err := d.journal.ReadAt(ctx, buf, 0); err != nil {
		return err
	}
	if be.Uint32(h[8:]) != crc32.Checksum(buf[12:], castagnoli) {
		return d.clearRecord(ctx) // torn record, so the write had not started
	}
	if !bytes.Equal(h[16:32], d.id[:]) {
		return ErrForeign
	}
	if err := d.restore(ctx, buf[header:], off); err != nil {
		return fmt.Errorf("roll back range [%d,+%d): %w", off, n, err)
	}
	d.undoneOff, d.undoneLen = off, n
	return d.clearRecord(ctx)
}

// Undone returns the byte range of the write that Open rolled back. The length is 0 if there was
// none.
func (d *Device) Undone() (off, n int64) { return d.undoneOff, d.undoneLen }

// Inner returns the underlying store (block.Wrapper).
func (d *Device) Inner() block.Device { return d.Device }

// Failed returns the error if the store has failed permanently (block.Failer). An unwritable
// journal is not a failure as long as nothing has to be undone, because ordinary writes do not use
// it.
func (d *Device) Failed() error {
	if err := d.failed(); err != nil {
		return err
	}
	return block.Failed(d.Device)
}

// clearRecord clears the journal record.
func (d *Device) clearRecord(ctx context.Context) error {
	return d.journal.WriteAt(ctx, none, 0, block.FUA)
}

// restore writes the old contents of a range back. Zeroes become holes again where possible, so
// that the range needs no more space than before.
func (d *Device) restore(ctx context.Context, p []byte, off int64) error {
	bs := d.Info().BlockSize
	zero := func(b []byte) bool { return len(bytes.TrimLeft(b, "\x00")) == 0 }
	for len(p) > 0 {
		n := bs
		z := zero(p[:bs])
		for n < len(p) && zero(p[n:n+bs]) == z {
			n += bs
		}
		var err error
		if z {
			err = d.Device.WriteZeroes(ctx, off, int64(n), block.MayUnmap)
		} else {
			err = d.Device.WriteAt(ctx, p[:n], off, 0)
		}
		if err != nil {
			return err
		}
		p, off = p[n:], off+int64(n)
	}
	return d.Device.Flush(ctx)
}

// AtomicLimits returns 1 MiB and the physical block size. It returns 0, 0 if the store is read-only
// or its physical block is larger than the journal.
func (d *Device) AtomicLimits() (longest, unit int64) {
	i := d.Info()
	unit = int64(i.PhysBlock)
	if i.Caps.ReadOnly || unit > Longest {
		return 0, 0
	}
	return Longest / unit * unit, unit
}

// WriteAtomic writes all of p at off, or none of it.
func (d *Device) WriteAtomic(ctx context.Context, p []byte, off int64) error {
	n := int64(len(p))
	longest, unit := d.AtomicLimits()
	switch err := d.Info().Check(off, n); {
	case err != nil:
		return fmt.Errorf("atomic write: %w", err)
	case n > longest:
		return fmt.Errorf("atomic write: %w: %d bytes exceed the limit of %d", block.ErrOutOfRange, n, longest)
	case unit == 0: // n is 0 here
		return nil
	case off%unit != 0 || n%unit != 0:
		return fmt.Errorf("atomic write: %w: range [%d,+%d) is not aligned to %d bytes", block.ErrMisaligned, off, n, unit)
	case n == 0:
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.failed(); err != nil {
		return err
	}
	rec := records.Get().(*[]byte)
	defer records.Put(rec)
	buf := *rec
	old := buf[header : header+n]
	if err := d.Device.ReadAt(ctx, old, off); err != nil {
		return fmt.Errorf("atomic write: read the previous data: %w", err)
	}
	h, be := buf[:header], binary.BigEndian
	clear(h)
	copy(h, magic[:])
	copy(h[16:], d.id[:])
	be.PutUint64(h[32:], uint64(off))
	be.PutUint64(h[40:], uint64(n))
	be.PutUint32(h[8:], crc32.Checksum(buf[12:header+n], castagnoli))
	if err := d.journal.WriteAt(ctx, buf[:header+n], 0, block.FUA); err != nil {
		// The store is unchanged, so there is no data to restore.
		return d.rollBack(off, nil, fmt.Errorf("atomic write: journal: %w", err))
	}
	// Ignore cancellation from here on, because it would leave a partial write.
	ctx = context.WithoutCancel(ctx)
	if err := d.Device.WriteAt(ctx, p, off, block.FUA); err != nil {
		return d.rollBack(off, old, fmt.Errorf("atomic write: %w", err))
	}
	if err := d.clearRecord(ctx); err != nil {
		return d.rollBack(off, old, fmt.Errorf("atomic write: journal: %w", err))
	}
	return nil
}

// rollBack restores the old contents of a range, if given, clears the record, and returns cause. If
// either step fails, the device rejects writes until it is reopened.
func (d *Device) rollBack(off int64, old []byte, cause error) error {
	ctx := context.Background()
	var err error
	if len(old) > 0 {
		err = d.restore(ctx, old, off)
	}
	if err == nil {
		err = d.clearRecord(ctx)
	}
	if err != nil {
		cause = errors.Join(cause, fmt.Errorf("roll back range [%d,+%d): %w", off, len(old), err))
		e := fmt.Errorf("%w: an atomic write could not be rolled back: %w", block.ErrMedium, err)
		d.broken.CompareAndSwap(nil, &e)
	}
	return cause
}

func (d *Device) failed() error {
	if e := d.broken.Load(); e != nil {
		return *e
	}
	return nil
}

// WriteAt writes to the store.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if err := d.failed(); err != nil {
		return err
	}
	return d.Device.WriteAt(ctx, p, off, fl)
}

// Starts reports whether the store supports asynchronous writes (block.Starter).
func (d *Device) Starts() bool { return d.starter != nil && d.starter.Starts() }

// StartsReads reports whether the store supports asynchronous reads (block.ReadStarter).
func (d *Device) StartsReads() bool { return d.starter != nil && d.starter.StartsReads() }

// Waits implements block.ReadStarter.
func (d *Device) Waits() bool { return false }

// StartRead starts a read of the store.
func (d *Device) StartRead(p []byte, off int64, end block.Ender) { d.starter.StartRead(p, off, end) }

// StartWrite starts a write to the store.
func (d *Device) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	if err := d.failed(); err != nil {
		end.Ended(err, env.Real{}.Now())
		end.Told()
		return
	}
	d.starter.StartWrite(p, off, fl, end)
}

// Push submits all started requests to the store.
func (d *Device) Push() {
	if d.starter != nil {
		d.starter.Push()
	}
}

// Unmap deallocates a range of the store.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	if err := d.failed(); err != nil {
		return err
	}
	return d.Device.Unmap(ctx, off, n)
}

// WriteZeroes writes zeroes to the store.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	if err := d.failed(); err != nil {
		return err
	}
	return d.Device.WriteZeroes(ctx, off, n, fl)
}

// Close closes the store and its journal.
func (d *Device) Close() error {
	d.mu.Lock() // waits for an atomic write in progress
	defer d.mu.Unlock()
	return errors.Join(d.Device.Close(), d.journal.Close())
}

// Resize grows the store to size bytes, if it can.
func (d *Device) Resize(size int64) error {
	r, ok := d.Device.(block.Resizer)
	if !ok {
		return errors.New("resize: the backing store cannot be resized")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return r.Resize(size)
}
