// Package undo saves the data that a repair overwrites in an undo file, and can roll back the whole
// repair from that file. docs/formats/undo.md describes the file.
package undo

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

var (
	be         = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Errors that callers branch on.
var (
	ErrFile    = errors.New("not a valid undo file")
	ErrDevice  = errors.New("the undo file belongs to another device")
	ErrChanged = errors.New("the filesystem has changed since the repair")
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
	torn bool           // the last record may be incomplete, so no other may follow it
}

// Record creates an undo file at path. It fails if the file exists, because that file may be the
// only way to roll back an earlier repair.
func Record(dev Device, path string) (*Recorder, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("record undo data: %w", err)
	}
	b := be.AppendUint64(append([]byte(magic), version), uint64(dev.Size()))
	id := uuid(dev)
	b = append(b, id[:]...)
	b = be.AppendUint32(b, crc32.Checksum(b, castagnoli))
	_, err = f.Write(b)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = recordHeads(f, dev)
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
	var todo []piece
	var record []byte
	err := r.Changed(func(off int64, before, after []byte) error {
		todo = append(todo, piece{off: off, data: slices.Clone(after)})
		if !r.kept[off] {
			r.kept[off] = true
			record = piece{kindOld, off, before}.appendTo(record)
		}
		record = piece{kindSums, off, sectorSums(off, after)}.appendTo(record)
		return nil
	})
	if err == nil {
		err = appendRecord(r.f, record)
	}
	if err != nil {
		r.torn = true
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

// Close records the final state of the journals, and closes the undo file but not the device. Writes
// since the last Flush are discarded.
func (r *Recorder) Close() (err error) {
	if len(r.kept) > 0 && !r.torn {
		err = recordHeads(r.f, r.dev)
	}
	return errors.Join(err, r.f.Close())
}

// recordHeads appends the current heads of the journals to the undo file.
func recordHeads(f *os.File, dev Device) error {
	var record []byte
	for _, h := range journalHeads(dev) {
		record = piece{kindHead, h.off, be.AppendUint64(nil, h.sequence)}.appendTo(record)
	}
	return appendRecord(f, record)
}

// Kept returns the number of bytes of old content in the undo file.
func (r *Recorder) Kept() int64 {
	return min(int64(len(r.kept))*4096, r.dev.Size())
}

// Restore writes everything in the undo file at path back to the device and returns the number of
// bytes. It validates the whole file before it writes anything, and returns ErrChanged if anything
// but the repair has written to the filesystem; see DetectsChanges. It keeps the file, so an
// interrupted Restore can be run again.
func Restore(dev Device, path string) (total int64, err error) {
	r, err := openFile(path)
	if err != nil {
		return 0, fmt.Errorf("undo repair from %s: %w", path, err)
	}
	defer r.Close()
	if err := check(r, dev); err != nil {
		return 0, fmt.Errorf("undo repair from %s: %w", path, err)
	}
	err = r.each(func(p piece) error {
		if p.kind != kindOld {
			return nil
		}
		if _, err := dev.WriteAt(p.data, p.off); err != nil {
			return fmt.Errorf("write at offset %d: %w", p.off, err)
		}
		total += int64(len(p.data))
		return nil
	})
	if err != nil {
		return total, fmt.Errorf("undo repair from %s: %w", path, err)
	}
	if err := dev.Flush(); err != nil {
		return total, fmt.Errorf("flush: %w", err)
	}
	return total, nil
}

// check returns an error unless the file is valid and fits the device in its current state.
func check(r *reader, dev Device) error {
	if err := r.checkDevice(dev); err != nil {
		return err
	}
	known := states{sectors: map[int64][]uint32{}}
	if err := r.each(known.add); err != nil || r.version == 1 {
		return err
	}
	if err := r.each(func(p piece) error { return known.checkPiece(dev, p) }); err != nil {
		return err
	}
	return known.checkJournals(dev)
}

// DetectsChanges reports whether Restore can tell from the undo file at path that the filesystem has
// changed since the repair. It cannot with a file of version 1.
func DetectsChanges(path string) (bool, error) {
	r, err := openFile(path)
	if err != nil {
		return false, fmt.Errorf("read undo file %s: %w", path, err)
	}
	return r.version > 1, r.Close()
}
