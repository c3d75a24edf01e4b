package snap

import (
	"math"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
)

// A map is a sparse file with one entry for each block of the device.
const (
	entrySize      = 16
	entriesPerPage = BlockSize / entrySize
	// maxScan is the largest number of entries in one read.
	maxScan = 64 * entriesPerPage
)

// entry locates the preserved contents of a block. The zero value means that there are none.
type entry struct {
	log  uint32 // number of the log, or one of the two values below
	page uint32
	sum  uint32 // crc32c of the contents
}

var (
	zeroEntry = entry{log: math.MaxUint32}     // the block was all zeroes
	lostEntry = entry{log: math.MaxUint32 - 1} // the block was unreadable
)

func (e entry) absent() bool  { return e.log == 0 }
func (e entry) hasData() bool { return e.log != 0 && e.log < lostEntry.log }

// record is an entry together with its block.
type record struct {
	block int64
	entry
}

// entrySum returns the checksum of an encoded entry, which includes its position.
func entrySum(b []byte, blk int64) uint32 { return checksum(b[:12]) ^ uint32(blk) }

// writeMap stores records, with one write for each run of adjacent blocks.
func (d *Device) writeMap(number uint32, f File, records []record) error {
	d.mapWrites.Lock()
	defer d.mapWrites.Unlock()
	var b []byte
	for from, to := range adjacent(len(records), func(i int) bool { return records[i].block == records[i-1].block+1 }) {
		b = b[:0]
		for _, r := range records[from:to] {
			b = be.AppendUint32(be.AppendUint32(be.AppendUint32(b, r.log), r.page), r.sum)
			b = be.AppendUint32(b, entrySum(b[len(b)-12:], r.block))
		}
		if err := f.WriteAt(b, records[from].block*entrySize); err != nil {
			return err
		}
	}
	d.noteEntries(number, records)
	return nil
}

// readMap appends the records of the blocks [from, to) to out. An entry that is damaged, or that is
// missing although the index lists it, becomes lostEntry.
func (d *Device) readMap(f File, index indexReader, from, to int64, out []record) ([]record, error) {
	listed := make([]bool, to-from)
	if err := index.each(from, to, func(blk int64) bool { listed[blk-from] = true; return true }); err != nil {
		return nil, err
	}
	buf := block.Get(int(to-from) * entrySize)
	defer buf.Free()
	if err := f.ReadAt(buf.B, from*entrySize); err != nil {
		return nil, err
	}
	for blk, b := from, buf.B; blk < to; blk, b = blk+1, b[entrySize:] {
		if [entrySize]byte(b) == [entrySize]byte{} {
			if listed[blk-from] {
				out = append(out, record{blk, lostEntry})
			}
			continue
		}
		if entrySum(b, blk) != be.Uint32(b[12:]) {
			d.mapWrites.Lock()
			err := f.ReadAt(b[:entrySize], blk*entrySize)
			d.mapWrites.Unlock()
			if err != nil || entrySum(b, blk) != be.Uint32(b[12:]) {
				out = append(out, record{blk, lostEntry})
				continue
			}
		}
		out = append(out, record{blk, entry{be.Uint32(b), be.Uint32(b[4:]), be.Uint32(b[8:])}})
	}
	return out, nil
}

// withMap opens a map and its index for the duration of use.
func (d *Device) withMap(number uint32, use func(File, indexReader) error) error {
	return d.withFile(mapName(number), func(f File) error {
		return d.withIndex(number, func(index indexReader) error { return use(f, index) })
	})
}

// scanMap passes the records of the blocks [from, to) to visit, in order and in non-empty pieces
// that span at most maxScan blocks. It skips the holes of the map, so its cost depends on the number
// of records.
func (d *Device) scanMap(number uint32, from, to int64, visit func([]record) error) error {
	return d.withMap(number, func(f File, index indexReader) error {
		var records []record
		for span := int64(entriesPerPage); from < to; from += span {
			next, err := f.NextData(from * entrySize)
			next = min(next/entrySize, to)
			if err == nil { // a hole may have replaced entries
				err = index.each(from, next, func(blk int64) bool { next = min(next, blk); return false })
			}
			if err != nil || next >= to {
				return err
			}
			span = min(2*span, maxScan)
			if next > from {
				from, span = next, entriesPerPage
			}
			records, err = d.readMap(f, index, from, min(from+span, to), records[:0])
			if err == nil && len(records) > 0 {
				err = visit(records)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// eachRecord visits the records of the blocks [from, to) in each of the layers, oldest layer first.
func (d *Device) eachRecord(layers []layer, from, to int64, visit func(record)) error {
	for i := range layers {
		err := d.scanMap(layers[i].Map, from, to, func(records []record) error {
			for _, r := range records {
				visit(r)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// onChain calls read until the chain was the same before and after the call. Readers take no lock,
// so a call that overlaps with a change may miss a layer or find a file deleted. The head must
// be the same too, because across a cut a reader could miss the entry in the old head and then find
// newer contents in the new one.
func (d *Device) onChain(read func(*chain) error) error {
	for {
		c, h := d.chain.Load(), d.head.Load()
		err := read(c)
		if c.sameLayers(d.chain.Load()) && h == d.head.Load() {
			return err
		}
	}
}

// sameLayers reports whether two chains are equal in everything that a reader depends on.
func (c *chain) sameLayers(o *chain) bool {
	return c == o || slices.EqualFunc(c.Layers, o.Layers, func(a, b layer) bool { return a.Map == b.Map && a.State == b.State })
}
