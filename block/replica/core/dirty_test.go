package core

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The operations on whole words give the same result as one bit at a time.
func TestDirtyMapAgainstBits(t *testing.T) {
	const chunks = 4 * ExtentSize / ChunkSize
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		var d dirtyMap
		var set [chunks]bool
		for range r.IntN(6) {
			from := r.Int64N(chunks)
			to := from + 1 + r.Int64N(min(chunks-from, 1+r.Int64N(150)))
			d.mark(from*ChunkSize+r.Int64N(ChunkSize/2), to*ChunkSize-r.Int64N(ChunkSize/2))
			for i := from; i < to; i++ {
				set[i] = true
			}
		}
		var all, second []Range
		n := 0
		for i, dirty := range set {
			if !dirty {
				continue
			}
			n++
			all = extend(all, Range{int64(i) * ChunkSize, ChunkSize}, 0)
			if i >= chunks/2 {
				second = extend(second, Range{int64(i) * ChunkSize, ChunkSize}, 0)
			}
		}
		if got := d.within([]uint32{1, 2}, 2*ExtentSize); d.n != n || !slices.Equal(d.ranges(), all) || !slices.Equal(got, second) {
			t.Fatalf("%d bits in %v, of which %v are in the second extent; want %d, %v and %v", d.n, d.ranges(), got, n, all, second)
		}
	}
}
