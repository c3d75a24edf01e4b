package fsck

import "github.com/blockhouse-san/blockhouse/gfs/ondisk"

// blockMap holds the state of every block as derived from the inodes' metadata trees, in two bits
// per block. Chunks are allocated only where a block is in use, so an empty filesystem of any size
// needs almost no memory.
type blockMap struct {
	chunks [][]byte
}

const (
	chunkBlocks = 1 << 16
	chunkBytes  = chunkBlocks / ondisk.NBBY
)

func newBlockMap(blocks uint64) *blockMap {
	return &blockMap{chunks: make([][]byte, (blocks+chunkBlocks-1)/chunkBlocks)}
}

func (m *blockMap) get(a uint64) ondisk.BlockState {
	c := m.chunks[a/chunkBlocks]
	if c == nil {
		return ondisk.Free
	}
	a %= chunkBlocks
	return ondisk.BlockState(c[a/ondisk.NBBY]>>(a%ondisk.NBBY*2)) & 3
}

func (m *blockMap) set(a uint64, s ondisk.BlockState) {
	p := &m.chunks[a/chunkBlocks]
	if *p == nil {
		if s == ondisk.Free {
			return
		}
		*p = make([]byte, chunkBytes)
	}
	a %= chunkBlocks
	sh := a % ondisk.NBBY * 2
	(*p)[a/ondisk.NBBY] = (*p)[a/ondisk.NBBY]&^(3<<sh) | byte(s)<<sh
}

// empty reports whether the blocks [a, a+n) are known to be free. It checks only whole chunks, so
// it can return false for a free range.
func (m *blockMap) empty(a, n uint64) bool {
	for c := a / chunkBlocks; c <= (a+n-1)/chunkBlocks; c++ {
		if m.chunks[c] != nil {
			return false
		}
	}
	return true
}
