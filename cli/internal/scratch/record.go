package scratch

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// BlockSize is the size of each write in bytes.
	BlockSize = 4096
	// sectorSize is the unit in which a power loss may tear a write.
	sectorSize = 512
)

// Record is what a Writer knows about its disk. The writes are numbered from 1, and write n goes to block
// (n-1) modulo Blocks. A block may hold a later write than the record lists, so a record that lags behind
// the disk never reports a loss that did not happen.
type Record struct {
	// Run distinguishes the blocks of this record from those of an earlier one.
	Run    uint64 `json:"run"`
	Blocks uint64 `json:"blocks"`
	// Writes is the number of the last write that was acknowledged, and flushed if the Writer flushes.
	Writes uint64 `json:"writes"`
	// Lost lists the writes that did not read back, in ascending order.
	Lost []Range `json:"lost,omitempty"`
	// Pauses counts the pauses of at least MinPause.
	Pauses int `json:"pauses"`
	// LongestPause is the longest wait for the disk, even if it is below MinPause.
	LongestPause time.Duration `json:"longest_pause_ns"`
	// Errors counts the commands that failed and were repeated.
	Errors int `json:"errors"`
}

// Range is a range of write numbers. It includes both ends.
type Range struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// NewRecord returns the record of a run that writes to the first blocks of a disk.
func NewRecord(blocks int) Record { return Record{Run: rand.Uint64() | 1, Blocks: uint64(blocks)} }

// LostWrites returns the number of lost writes.
func (r Record) LostWrites() (n uint64) {
	for _, x := range r.Lost {
		n += x.Last - x.First + 1
	}
	return n
}

func (r Record) isLost(n uint64) bool {
	return slices.ContainsFunc(r.Lost, func(x Range) bool { return x.First <= n && n <= x.Last })
}

// merged returns a sorted copy of disjoint ranges, in which adjacent ranges are joined.
func merged(ranges []Range) (out []Range) {
	for _, x := range slices.SortedFunc(slices.Values(ranges), func(a, b Range) int { return cmp.Compare(a.First, b.First) }) {
		if last := len(out) - 1; last >= 0 && out[last].Last+1 == x.First {
			out[last].Last = x.Last
		} else {
			out = append(out, x)
		}
	}
	return out
}

func (r Record) blockOf(n uint64) uint64 { return (n - 1) % r.Blocks }

// lastWrite returns the number of the last recorded write to a block, which must have one.
func (r Record) lastWrite(block uint64) uint64 { return r.Writes - (r.Writes-1-block)%r.Blocks }

// fill fills p with the pattern of write n.
func (r Record) fill(p []byte, n uint64) {
	for ; len(p) > 0; p = p[16:] {
		binary.LittleEndian.PutUint64(p, r.Run)
		binary.LittleEndian.PutUint64(p[8:], n)
	}
}

// holds reports whether each sector of a block has the data of write n, or of a later write to that block.
func (r Record) holds(block []byte, n uint64) bool {
	var want [sectorSize]byte
	for sector := range slices.Chunk(block, sectorSize) {
		found := binary.LittleEndian.Uint64(sector[8:])
		r.fill(want[:], found)
		if found < n || r.blockOf(found) != r.blockOf(n) || !bytes.Equal(sector, want[:]) {
			return false
		}
	}
	return true
}
