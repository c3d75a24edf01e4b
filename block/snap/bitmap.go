package snap

import (
	"iter"
	"math/bits"
	"sync/atomic"
)

const pageBits = 1 << 18 // one page covers 1 GiB

type bitmapPage [pageBits / 64]atomic.Uint64

// bitmap is a set of numbers that allocates its pages on demand. One goroutine at a time may add to
// it, while any number read it.
type bitmap []atomic.Pointer[bitmapPage]

func newBitmap(n int64) bitmap { return make(bitmap, (n+pageBits-1)/pageBits) }

func (b bitmap) add(i int64) { b.addRange(i, i+1) }

func (b bitmap) addRange(i, end int64) {
	for ; i < end; i += 64 - i%64 {
		slot := &b[i/pageBits]
		if slot.Load() == nil {
			slot.Store(new(bitmapPage))
		}
		slot.Load()[i%pageBits/64].Or((1<<min(end-i, 64) - 1) << (i % 64))
	}
}

func (b bitmap) has(i int64) bool { return b.next(i, i+1, true) == i }

// next returns the first number in [i, end) whose membership equals member, or end.
func (b bitmap) next(i, end int64, member bool) int64 {
	for i < end {
		page := b[i/pageBits].Load()
		if page == nil {
			if !member {
				return i
			}
			i += pageBits - i%pageBits
			continue
		}
		word := page[i%pageBits/64].Load()
		if !member {
			word = ^word
		}
		if word >>= i % 64; word != 0 {
			return min(i+int64(bits.TrailingZeros64(word)), end)
		}
		i += 64 - i%64
	}
	return end
}

// runs yields the start and the end of each run in [i, end) whose membership equals member.
func (b bitmap) runs(i, end int64, member bool) iter.Seq2[int64, int64] {
	return func(yield func(from, to int64) bool) {
		for from := b.next(i, end, member); from < end; {
			to := b.next(from, end, !member)
			if !yield(from, to) {
				return
			}
			from = b.next(to, end, member)
		}
	}
}

// blocksIn returns the number of blocks that the first n bytes touch.
func blocksIn(n int64) int64 { return (n + BlockSize - 1) / BlockSize }

// adjacent splits the indexes below n into runs, in which follows is true for all but the first.
func adjacent(n int, follows func(i int) bool) iter.Seq2[int, int] {
	return func(yield func(from, to int) bool) {
		for from, to := 0, 1; from < n; to++ {
			if to == n || !follows(to) {
				if !yield(from, to) {
					return
				}
				from = to
			}
		}
	}
}
