package integrity

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/google/uuid"
)

// The file of checksums (docs/formats/integrity.md), little endian:
//
//	0      header, 512 bytes, and its copy at 512
//	       "BHCRC32C" | u32 version | u32 unit | u32 region | u64 size | uuid | u32 pages | 0 … | crc of the 508 bytes before
//	1024   list of damaged units, 1536 bytes, and its copy at 2560 (damaged.go)
//	4096   intents: sectors of 512 bytes, 3872 regions each
//	       "BHIN" | u32 sector | u64 sequence | 484 bytes of bits, r%8 of byte r/8 | u8 exact | 7 bytes 0 | crc of the rest
//	…      entries, on the next multiple of 4096: u32 a unit
//
// The intents fill whole pages. When a volume outgrows those pages, segments follow the entries,
// each with one page of intents and the entries of its regions. Only such a file has version 2, and
// records how many pages of intents come first.
const (
	version    = 1
	segmented  = 2 // the version of a file with segments
	page       = 4096
	perPage    = page / sector // sectors of intents
	pageUnits  = perPage * perSector * (region / unit)
	segmentLen = page + 4*pageUnits
	unit       = 4096    // bytes covered by one checksum
	region     = 4 << 20 // bytes covered by one intent bit
	sector     = 512
	bitsAt     = 16
	bitsLen    = 484
	perSector  = bitsLen * 8 // regions
	intentsAt  = 4096
	perEntries = sector / 4 // units covered by one sector of entries
)

var magic = [8]byte{'B', 'H', 'C', 'R', 'C', '3', '2', 'C'}
var magicIntent = [4]byte{'B', 'H', 'I', 'N'}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// geometry is the layout of the checksum file for a volume of size bytes.
type geometry struct {
	size    int64
	regions int64
	sectors int64 // of intents
	entries int64 // offset
	total   int64 // of the file
}

// geometryOf returns the geometry of a new file, which has no segments.
func geometryOf(size int64) geometry {
	return geometryWith(size, (size+pageUnits*unit-1)/(pageUnits*unit))
}

// geometryWith returns the geometry of a file that begins with the given pages of intents.
func geometryWith(size, pages int64) geometry {
	g := geometry{size: size, regions: (size + region - 1) / region, entries: intentsAt + pages*page}
	g.sectors = (g.regions + perSector - 1) / perSector
	g.total = (g.entryAt((size-1)/unit) + 4 + page - 1) / page * page
	return g
}

// pages returns how many pages of intents come before the first entry.
func (g *geometry) pages() int64 { return (g.entries - intentsAt) / page }

// segmentAt returns the offset of the segment that has page n of the intents.
func (g *geometry) segmentAt(n int64) int64 {
	return g.entries + 4*g.pages()*pageUnits + (n-g.pages())*segmentLen
}

// intentAt returns the offset of sector n of the intents.
func (g *geometry) intentAt(n int64) int64 {
	if n/perPage < g.pages() {
		return intentsAt + n*sector
	}
	return g.segmentAt(n/perPage) + n%perPage*sector
}

// entryAt returns the offset of the entry of unit u.
func (g *geometry) entryAt(u int64) int64 {
	if u/pageUnits < g.pages() {
		return g.entries + 4*u
	}
	return g.segmentAt(u/pageUnits) + page + 4*(u%pageUnits)
}

// eachEntryRun calls do for each contiguous part of p, which holds the entries from unit u on.
func (g *geometry) eachEntryRun(p []byte, u int64, do func(p []byte, off int64) error) error {
	for len(p) > 0 {
		n := min(int64(len(p)), 4*(pageUnits-u%pageUnits))
		if err := do(p[:n], g.entryAt(u)); err != nil {
			return err
		}
		p, u = p[n:], u+n/4
	}
	return nil
}

// SideSize returns the size of the checksum file for a volume of size bytes.
func SideSize(size int64) int64 { return geometryOf(size).total }

// AddsSegment reports whether growing a volume between two sizes gives its checksum file version 2,
// which older releases cannot open.
//
// Deprecated: Every running cluster has format 4 or later.
func AddsSegment(from, to int64) bool { return geometryOf(to).entries > geometryOf(from).entries }

func header(g *geometry, id uuid.UUID) []byte {
	b := make([]byte, sector)
	copy(b, magic[:])
	binary.LittleEndian.PutUint32(b[8:], version)
	binary.LittleEndian.PutUint32(b[12:], unit)
	binary.LittleEndian.PutUint32(b[16:], region)
	binary.LittleEndian.PutUint64(b[20:], uint64(g.size))
	copy(b[28:], id[:])
	if *g != geometryOf(g.size) {
		binary.LittleEndian.PutUint32(b[8:], segmented)
		binary.LittleEndian.PutUint32(b[44:], uint32(g.pages()))
	}
	binary.LittleEndian.PutUint32(b[508:], crc32.Checksum(b[:508], castagnoli))
	return b
}

// parseHeader returns the geometry in b if b is a valid header of this volume's checksum file. size
// is the size of the store, which exceeds the size in the header if a resize was interrupted.
func parseHeader(b []byte, size int64, id uuid.UUID) (g geometry, err error) {
	le := binary.LittleEndian
	v, had := le.Uint32(b[8:]), le.Uint64(b[20:])
	switch {
	case [8]byte(b) != magic:
		return g, errors.New("not a checksum file")
	case le.Uint32(b[508:]) != crc32.Checksum(b[:508], castagnoli):
		return g, errors.New("the header is damaged")
	case v != version && v != segmented:
		return g, fmt.Errorf("unsupported format version %d: must be %d or %d", v, version, segmented)
	case le.Uint32(b[12:]) != unit || le.Uint32(b[16:]) != region:
		return g, fmt.Errorf("unsupported unit size %d or region size %d", le.Uint32(b[12:]), le.Uint32(b[16:]))
	case had == 0 || had > uint64(size):
		return g, fmt.Errorf("the checksum file covers %d bytes, but the backing store has %d", had, size)
	case uuid.UUID(b[28:44]) != id:
		return g, fmt.Errorf("the checksum file belongs to volume %s", uuid.UUID(b[28:44]))
	case v == segmented:
		return geometryWith(int64(had), int64(le.Uint32(b[44:]))), nil
	}
	return geometryOf(int64(had)), nil
}

// intents is one sector of write-intent bits.
type intents [sector]byte

func newIntents(n int64) *intents {
	s := &intents{}
	copy(s[:], magicIntent[:])
	binary.LittleEndian.PutUint32(s[4:], uint32(n))
	return s
}

func (s *intents) get(k int64) bool { return s[bitsAt+k/8]&(1<<(k%8)) != 0 }

func (s *intents) set(k int64, on bool) {
	if on {
		s[bitsAt+k/8] |= 1 << (k % 8)
	} else {
		s[bitsAt+k/8] &^= 1 << (k % 8)
	}
}

// seal increments the sector's sequence number and updates its checksum before it is written.
func (s *intents) seal() {
	binary.LittleEndian.PutUint64(s[8:], binary.LittleEndian.Uint64(s[8:])+1)
	binary.LittleEndian.PutUint32(s[508:], crc32.Checksum(s[:508], castagnoli))
}

// exact returns the flag of outdated.go, which only the first sector has.
func (s *intents) exact() bool { return s[bitsAt+bitsLen] == 1 }

func (s *intents) setExact(on bool) {
	s[bitsAt+bitsLen] = 0
	if on {
		s[bitsAt+bitsLen] = 1
	}
}

// isNew reports whether the sector has not been updated since it was created.
func (s *intents) isNew() bool { return binary.LittleEndian.Uint64(s[8:]) == 1 }

func (s *intents) valid(n int64) bool {
	return [4]byte(s[:]) == magicIntent && binary.LittleEndian.Uint32(s[4:]) == uint32(n) &&
		binary.LittleEndian.Uint32(s[508:]) == crc32.Checksum(s[:508], castagnoli)
}

// givenBack is the entry of a unit that the store deallocated without guaranteeing zeroes. Data
// that happens to have this checksum matches the entry and is treated as ordinary data.
const givenBack = 1<<32 - 1

var zeroUnit [unit]byte

// zeroSums[n] is the checksum of n sectors of zeroes; only the last unit of a
// volume is short.
var zeroSums = func() (z [unit/sector + 1]uint32) {
	for k := range z {
		z[k] = crc32.Checksum(zeroUnit[:k*sector], castagnoli)
	}
	return z
}()

// sum returns the entry for a unit. This is its crc32c, XORed with a constant so that a unit of
// zeroes has entry 0. A hole in the data is then also a hole in the entries, and unwritten units
// have valid checksums from the start.
func sum(p []byte) uint32 { return crc32.Checksum(p, castagnoli) ^ zeroSums[len(p)/sector] }
