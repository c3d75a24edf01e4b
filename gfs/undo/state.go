package undo

import (
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// sectorSize is the largest write that a power failure cannot tear.
const sectorSize = 512

// These offsets in the superblock enclose the lock protocol and the lock table. No other block depends
// on them, and an administrator sets them to inspect a repair.
const lockingFrom, lockingTo = 96, 96 + 2*ondisk.LockNameLen

// sectorSums returns the checksum of each sector of b, the data at the offset off, in the format of
// the file.
func sectorSums(off int64, b []byte) (sums []byte) {
	for sector := range slices.Chunk(b, sectorSize) {
		if off == ondisk.SBOffset && len(sector) == sectorSize {
			sector = slices.Concat(sector[:lockingFrom], sector[lockingTo:])
		}
		off += sectorSize
		sums = be.AppendUint32(sums, crc32.Checksum(sector, castagnoli))
	}
	return sums
}

// head identifies the newest header of a journal.
type head struct {
	off      int64 // the position of the header on the device
	sequence uint64
}

// journalHeads returns the heads of the journals that can be read. A damaged filesystem may have none.
func journalHeads(dev fs.Reader) (heads []head) {
	f, err := fs.Open(dev)
	if err != nil {
		return nil
	}
	n, err := f.Journals()
	if err != nil {
		return nil
	}
	for i := range n {
		j, err := journal.Open(f, i)
		if err != nil {
			continue
		}
		if h, err := j.Head(); err == nil {
			heads = append(heads, head{int64(j.Addr(h.Blkno) << f.Geometry().Shift), h.Sequence})
		}
	}
	return heads
}

// states describes every state that the device had during a repair, or can have during its undo.
type states struct {
	sectors map[int64][]uint32 // the checksums of all versions of each overwritten sector, by offset
	heads   []head             // the journal heads before and after the repair
}

// add records one piece of the undo file.
func (s *states) add(p piece) error {
	switch p.kind {
	case kindHead:
		s.heads = append(s.heads, head{p.off, be.Uint64(p.data)})
	case kindOld:
		s.addSums(p.off, sectorSums(p.off, p.data))
	case kindSums:
		s.addSums(p.off, p.data)
	}
	return nil
}

func (s *states) addSums(off int64, sums []byte) {
	for sum := range slices.Chunk(sums, 4) {
		s.sectors[off] = append(s.sectors[off], be.Uint32(sum))
		off += sectorSize
	}
}

// checkPiece returns ErrChanged if something other than the repair has written where p is restored.
func (s *states) checkPiece(dev Device, p piece) error {
	if p.kind != kindOld {
		return nil
	}
	now := make([]byte, len(p.data))
	if _, err := dev.ReadAt(now, p.off); err != nil {
		return fmt.Errorf("read at offset %d: %w", p.off, err)
	}
	off := p.off
	for sum := range slices.Chunk(sectorSums(p.off, now), 4) {
		if !slices.Contains(s.sectors[off], be.Uint32(sum)) {
			return fmt.Errorf("%w: the data at offset %d is new", ErrChanged, off)
		}
		off += sectorSize
	}
	return nil
}

// checkJournals returns ErrChanged if something other than the repair has written to a journal, as
// every writable mount does. A head in an overwritten sector is left to checkPiece.
func (s *states) checkJournals(dev Device) error {
	now := journalHeads(dev)
	// An interrupted repair has not recorded the heads of the journals that it made readable.
	unrecorded := len(now) - len(s.heads)
	for _, h := range now {
		if s.sectors[h.off] != nil || slices.Contains(s.heads, h) {
			continue
		}
		unrecorded--
		if unrecorded < 0 {
			return fmt.Errorf("%w: a journal has a new header at offset %d", ErrChanged, h.off)
		}
	}
	return nil
}
