// Package undo saves the data that a repair overwrites in an undo file, and can roll back the whole
// repair from that file.
//
// In the file (docs/formats/undo.md), numbers are big-endian and checksums are crc32c:
//
//	"BHUNDO" 0 1 | u64 device size | filesystem UUID, 16 bytes | u32 checksum of the above
//	for each flush of the device: u64 length of the pieces | u32 their checksum | the pieces,
//	  each: u64 offset | u32 length | the old content
//
// The pieces of a flush are durable before the device is written. Only the last set of pieces can
// therefore be torn, and in that case the device has not been written for that flush.
package undo

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/durable"
)

const (
	magic     = "BHUNDO\x00\x01"
	headLen   = len(magic) + 8 + 16 + 4
	flushHead = 12
	pieceHead = 12
)

var (
	be         = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Errors that callers branch on.
var (
	ErrFile   = errors.New("not a valid undo file")
	ErrDevice = errors.New("the undo file belongs to another device")
)

// Device is the device being repaired.
type Device interface {
	io.ReaderAt
	io.WriterAt
	Size() int64
	Flush() error
}

// Recorder is a device that saves the data it overwrites. Writes stay in memory until Flush, which
// first makes the old content durable in the undo file. A Recorder is not safe for concurrent use.
type Recorder struct {
	*disk.Overlay
	dev  Device
	f    *os.File
	kept map[int64]bool // saved pieces, by offset
}

// Record creates an undo file at path. It fails if the file exists, because that file may be the
// only way to roll back an earlier repair.
func Record(dev Device, path string) (*Recorder, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("record undo data: %w", err)
	}
	b := be.AppendUint64([]byte(magic), uint64(dev.Size()))
	id := uuid(dev)
	b = append(b, id[:]...)
	b = be.AppendUint32(b, crc32.Checksum(b, castagnoli))
	_, err = f.Write(b)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = durable.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("write undo file %s: %w", path, err), f.Close())
	}
	return &Recorder{Overlay: disk.NewOverlay(dev), dev: dev, f: f, kept: map[int64]bool{}}, nil
}

// uuid returns the filesystem's UUID, or zero if the superblock cannot be read.
func uuid(r io.ReaderAt) (id [16]byte) {
	b := make([]byte, 512)
	var sb ondisk.Superblock
	if _, err := r.ReadAt(b, ondisk.SBOffset); err != nil || sb.Decode(b) != nil || ondisk.CheckMeta(b, ondisk.TypeSB) != nil {
		return id
	}
	return sb.UUID
}

// Flush saves the old content of all ranges written since the last Flush, and then writes the new
// content to the device and flushes it.
func (r *Recorder) Flush() error {
	type piece struct {
		off  int64
		data []byte
	}
	var todo []piece
	var old []byte
	err := r.Changed(func(off int64, before, after []byte) error {
		todo = append(todo, piece{off, append([]byte(nil), after...)})
		if !r.kept[off] {
			r.kept[off] = true
			old = be.AppendUint32(be.AppendUint64(old, uint64(off)), uint32(len(before)))
			old = append(old, before...)
		}
		return nil
	})
	if err == nil && len(old) > 0 {
		_, err = r.f.Write(be.AppendUint32(be.AppendUint64(nil, uint64(len(old))), crc32.Checksum(old, castagnoli)))
		if err == nil {
			_, err = r.f.Write(old)
		}
		if err == nil {
			err = r.f.Sync()
		}
	}
	if err != nil {
		return fmt.Errorf("record undo data: %w", err)
	}

	for _, p := range todo {
		if _, err := r.dev.WriteAt(p.data, p.off); err != nil {
			return fmt.Errorf("write at offset %d: %w", p.off, err)
		}
	}
	if err := r.dev.Flush(); err != nil {
		return err
	}
	r.Reset()
	return nil
}

// Close closes the undo file but not the device. Writes since the last Flush are discarded.
func (r *Recorder) Close() error { return r.f.Close() }

// Kept returns the number of bytes of old content in the undo file.
func (r *Recorder) Kept() int64 {
	return min(int64(len(r.kept))*4096, r.dev.Size())
}

// Restore writes everything in the undo file at path back to the device and returns the number of
// bytes. It validates the whole file before it writes anything. It keeps the file, so an
// interrupted Restore can be run again.
func Restore(dev Device, path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, fmt.Errorf("undo repair: %w", err)
	}
	defer f.Close()
	if _, err := read(f, dev, func([]byte, int64) error { return nil }); err != nil {
		return 0, fmt.Errorf("undo repair from %s: %w", path, err)
	}
	n, err := read(f, dev, func(b []byte, off int64) error {
		_, err := dev.WriteAt(b, off)
		return err
	})
	if err != nil {
		return n, fmt.Errorf("undo repair from %s: %w", path, err)
	}
	if err := dev.Flush(); err != nil {
		return n, fmt.Errorf("flush: %w", err)
	}
	return n, nil
}

// read calls f for every piece in the file and returns their total length.
func read(file *os.File, dev Device, f func(b []byte, off int64) error) (total int64, err error) {
	st, err := file.Stat()
	if err != nil {
		return 0, err
	}
	h := make([]byte, headLen)
	if _, err := file.ReadAt(h, 0); err != nil || string(h[:len(magic)]) != magic ||
		crc32.Checksum(h[:headLen-4], castagnoli) != be.Uint32(h[headLen-4:]) {
		return 0, ErrFile
	}
	if size := int64(be.Uint64(h[len(magic):])); size != dev.Size() {
		return 0, fmt.Errorf("%w: that device had %d bytes, but this one has %d", ErrDevice, size, dev.Size())
	}
	was, is := [16]byte(h[len(magic)+8:]), uuid(dev)
	if was != is && was != [16]byte{} && is != [16]byte{} {
		return 0, fmt.Errorf("%w: it was recorded for filesystem %s, but this filesystem is %s", ErrDevice,
			ondisk.FormatUUID(was), ondisk.FormatUUID(is))
	}

	for at := int64(headLen); at+flushHead <= st.Size(); {
		if _, err := file.ReadAt(h[:flushHead], at); err != nil {
			return total, err
		}
		n := int64(be.Uint64(h))
		last := n < 0 || n >= st.Size()-at-flushHead
		if last && n != st.Size()-at-flushHead {
			return total, nil // torn
		}
		b := make([]byte, n)
		if _, err := file.ReadAt(b, at+flushHead); err != nil {
			return total, err
		}
		if crc32.Checksum(b, castagnoli) != be.Uint32(h[8:]) {
			if last {
				return total, nil // torn
			}
			return total, fmt.Errorf("%w: wrong checksum at offset %d", ErrFile, at)
		}
		at += flushHead + n

		for len(b) > 0 {
			if len(b) < pieceHead || int64(len(b)-pieceHead) < int64(be.Uint32(b[8:])) {
				return total, fmt.Errorf("%w: truncated record before offset %d", ErrFile, at)
			}
			off, k := int64(be.Uint64(b)), int64(be.Uint32(b[8:]))
			if off < 0 || off+k > dev.Size() {
				return total, fmt.Errorf("%w: record of %d bytes at offset %d is outside the device", ErrFile, k, off)
			}
			if err := f(b[pieceHead:pieceHead+k], off); err != nil {
				return total, fmt.Errorf("write at offset %d: %w", off, err)
			}
			total += k
			b = b[pieceHead+k:]
		}
	}
	return total, nil
}
