package clone

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"maps"
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

const (
	mapMagic    = "BHCLONE1"
	sectorSize  = 512 // the unit that a disk writes completely or not at all
	sectorWords = sectorSize/4 - 1
	sectorBits  = sectorWords * 32
	minChunk    = 64 << 10
	maxChunks   = 1 << 28 // limits a map to about 32 MiB
)

// ErrDamaged means that a map is truncated or does not match its checksums.
var ErrDamaged = errors.New("the map of copied chunks is damaged")

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	le         = binary.LittleEndian
)

// Header identifies a clone and its source. It is stored in this layout.
type Header struct {
	Clone, Source [16]byte // the UUIDs of the volumes
	Snapshot      uint64
	// Size is the size of the source in bytes. It is 0 if nothing needs to be copied.
	Size int64
}

// geometry returns the size of a chunk, the number of chunks, and the number of sectors with bits.
func (h *Header) geometry() (chunk, chunks, sectors int64) {
	for chunk = minChunk; h.Size/chunk > maxChunks; {
		chunk *= 2
	}
	chunks = (h.Size + chunk - 1) / chunk
	return chunk, chunks, (chunks + sectorBits - 1) / sectorBits
}

// checksum returns the checksum of the sector with the given position in the file.
func checksum(sector []byte, position int64) uint32 {
	return crc32.Checksum(sector[:sectorSize-4], castagnoli) ^ uint32(position)
}

func seal(sector []byte, position int64) {
	le.PutUint32(sector[sectorSize-4:], checksum(sector, position))
}

// EmptyMap returns the contents of a map in which no chunk has been copied.
func EmptyMap(h Header) []byte {
	_, _, sectors := h.geometry()
	image := make([]byte, (1+sectors)*sectorSize)
	_, _ = binary.Encode(image[copy(image, mapMagic):], le, h) // the header has a fixed size, and fits
	for i := range 1 + sectors {
		seal(image[i*sectorSize:], i)
	}
	return image
}

// Map is the set of chunks that a clone no longer reads from its source. A chunk appears in memory
// only after it is durable in the file.
type Map struct {
	Header
	file    block.Device
	chunk   int64
	words   []atomic.Uint32
	missing atomic.Int64 // chunks
}

// OpenMap reads a map from a device with blocks of 512 bytes. The map owns the device, unless
// OpenMap fails.
func OpenMap(ctx context.Context, file block.Device) (*Map, error) {
	size := file.Info().Size
	if size < sectorSize || size > maxChunks/4 {
		return nil, fmt.Errorf("%w: it has %d bytes", ErrDamaged, size)
	}
	image := block.Alloc(int(size))
	// The previous process may have been killed between writing a sector and flushing it.
	if err := errors.Join(file.Flush(ctx), file.ReadAt(ctx, image, 0)); err != nil {
		return nil, fmt.Errorf("read the map of copied chunks: %w", err)
	}
	for i := range size / sectorSize {
		if sector := image[i*sectorSize:]; le.Uint32(sector[sectorSize-4:]) != checksum(sector, i) {
			return nil, fmt.Errorf("%w: sector %d does not match its checksum", ErrDamaged, i)
		}
	}
	m := &Map{file: file}
	_, err := binary.Decode(image[len(mapMagic):], le, &m.Header)
	chunk, chunks, sectors := m.geometry()
	if err != nil || !bytes.HasPrefix(image, []byte(mapMagic)) || m.Size < 0 || size != (1+sectors)*sectorSize {
		return nil, fmt.Errorf("%w: it is truncated or has an unknown format", ErrDamaged)
	}
	m.chunk, m.words = chunk, make([]atomic.Uint32, sectors*sectorWords)
	m.missing.Store(chunks)
	for i := range sectors {
		m.load(i, image[(1+i)*sectorSize:])
	}
	return m, nil
}

// Close closes the map's device.
func (m *Map) Close() error { return m.file.Close() }

// Complete reports whether all chunks have been copied.
func (m *Map) Complete() bool { return m.missing.Load() == 0 }

// load installs the i-th sector of bits in memory.
func (m *Map) load(i int64, sector []byte) {
	for w := range int64(sectorWords) {
		word := le.Uint32(sector[4*w:])
		old := m.words[i*sectorWords+w].Swap(word)
		m.missing.Add(-int64(bits.OnesCount32(word &^ old)))
	}
}

// encode returns the i-th sector of bits, without its checksum.
func (m *Map) encode(i int64) []byte {
	sector := make([]byte, sectorSize)
	for w := range int64(sectorWords) {
		le.PutUint32(sector[4*w:], m.words[i*sectorWords+w].Load())
	}
	return sector
}

// add durably adds spans of whole chunks. Calls must not be concurrent.
func (m *Map) add(ctx context.Context, spans []span) error {
	changed := map[int64][]byte{}
	for _, s := range spans {
		for c := s.off / m.chunk; c*m.chunk < s.end; c++ {
			i := c / sectorBits
			if changed[i] == nil {
				changed[i] = m.encode(i)
			}
			changed[i][c%sectorBits/8] |= 1 << (c % 8)
		}
	}
	for _, i := range slices.Sorted(maps.Keys(changed)) {
		seal(changed[i], 1+i)
		if err := m.file.WriteAt(ctx, changed[i], (1+i)*sectorSize, 0); err != nil {
			return fmt.Errorf("write the map of copied chunks: %w", err)
		}
	}
	if !mutation.Off(mutation.CloneRecordsBeforeAck) {
		if err := m.file.Flush(ctx); err != nil {
			return fmt.Errorf("flush the map of copied chunks: %w", err)
		}
	}
	for i, sector := range changed {
		m.load(i, sector)
	}
	return nil
}

// next returns the first offset in s whose state equals copied, or s.end. The bytes beyond the
// source count as copied.
func (m *Map) next(s span, copied bool) int64 {
	end := min(s.end, m.Size)
	for c := s.off / m.chunk; s.off < end && c*m.chunk < end; c += 32 - c%32 {
		word := m.words[c/32].Load()
		if !copied {
			word = ^word
		}
		word >>= c % 32
		if at := (c + int64(bits.TrailingZeros32(word))) * m.chunk; word != 0 && at < end {
			return max(at, s.off)
		}
	}
	if copied {
		return max(end, s.off)
	}
	return s.end
}

// has reports whether all of s has been copied.
func (m *Map) has(s span) bool { return m.next(s, false) == s.end }

// runs divides s into runs, and yields for each whether it has been copied.
func (m *Map) runs(s span) iter.Seq2[span, bool] {
	return func(yield func(span, bool) bool) {
		for copied := true; s.off < s.end; copied = !copied {
			end := m.next(s, !copied)
			if end > s.off && !yield(span{s.off, end}, copied) {
				return
			}
			s.off = end
		}
	}
}

// around returns the chunks that s touches.
func (m *Map) around(s span) span {
	return span{s.off / m.chunk * m.chunk, min((s.end+m.chunk-1)/m.chunk*m.chunk, m.Size)}
}
