package core

import "encoding/binary"

// perChunk is the number of records that a slab allocates at a time.
const perChunk = 64

// slab stores records that refer to each other by index instead of by pointer, so the garbage
// collector does not have to scan millions of locks. Indexes start at 1, and 0 means none. A
// pointer to a record stays valid until the record is freed.
type slab[T any] struct {
	chunks []*[perChunk]T
	used   uint32   // highest index issued so far, including those in free
	free   []uint32 // indexes available for reuse, last in, first out
}

func (s *slab[T]) at(i uint32) *T { return &s.chunks[i/perChunk][i%perChunk] }

func (s *slab[T]) take() (uint32, *T) {
	if n := len(s.free); n > 0 {
		i := s.free[n-1]
		s.free = s.free[:n-1]
		return i, s.at(i)
	}
	s.used++
	if int(s.used/perChunk) == len(s.chunks) {
		s.chunks = append(s.chunks, new([perChunk]T))
	}
	return s.used, s.at(s.used)
}

func (s *slab[T]) give(i uint32) { s.free = append(s.free, i) }

// live returns the number of records in use.
func (s *slab[T]) live() int { return int(s.used) - len(s.free) }

const (
	blockUnit  = 8       // granularity of block sizes and references, in bytes
	blockChunk = 1 << 14 // bytes allocated at a time
)

// blocks is an allocator for names and value blocks, with one free list per size. A reference is an
// offset in units of blockUnit, and 0 means none.
type blocks struct {
	chunks [][]byte
	end    uint32                 // first unit that was never allocated
	free   [MaxValue/8 + 1]uint32 // by size in units; each free block starts with a link to the next
}

func units(n int) uint32 { return uint32(n+blockUnit-1) / blockUnit }

// bytes returns the n bytes of a block.
func (b *blocks) bytes(ref uint32, n int) []byte {
	at := ref % (blockChunk / blockUnit) * blockUnit
	return b.chunks[ref/(blockChunk/blockUnit)][at : at+uint32(n) : at+uint32(n)]
}

// put stores a copy of p, which must not be empty, and returns its reference.
func (b *blocks) put(p []byte) uint32 {
	n := units(len(p))
	ref := b.free[n]
	if ref != 0 {
		b.free[n] = binary.LittleEndian.Uint32(b.bytes(ref, 4))
		copy(b.bytes(ref, len(p)), p)
		return ref
	}

	const per = blockChunk / blockUnit
	if b.end == 0 {
		b.end = 1
	}
	if b.end%per+n > per { // blocks do not cross chunks
		b.end += per - b.end%per
	}
	ref = b.end
	b.end += n
	for int(ref/per) >= len(b.chunks) {
		b.chunks = append(b.chunks, make([]byte, blockChunk))
	}
	copy(b.bytes(ref, len(p)), p)
	return ref
}

// drop frees a block of n bytes. It does nothing if ref is 0.
func (b *blocks) drop(ref uint32, n int) {
	if ref != 0 {
		binary.LittleEndian.PutUint32(b.bytes(ref, 4), b.free[units(n)])
		b.free[units(n)] = ref
	}
}
