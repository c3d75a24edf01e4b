// Package sparse finds the zeroes in a buffer, so that a copy can leave holes in their place.
package sparse

import (
	"bytes"
	"iter"
)

// IsZero reports whether p contains only zeroes.
func IsZero(p []byte) bool {
	return len(p) == 0 || p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1])
}

// Run is a part of a buffer.
type Run struct {
	Off  int64 // from the start of the buffer
	Data []byte
	Zero bool
}

// Runs divides p into alternating runs of data and zeroes, which begin at multiples of unit bytes.
func Runs(p []byte, unit int) iter.Seq[Run] {
	zeroAt := func(i int) bool { return IsZero(p[i:min(i+unit, len(p))]) }
	return func(yield func(Run) bool) {
		for start := 0; start < len(p); {
			zero, end := zeroAt(start), start+unit
			for end < len(p) && zeroAt(end) == zero {
				end += unit
			}
			if !yield(Run{int64(start), p[start:min(end, len(p))], zero}) {
				return
			}
			start = end
		}
	}
}
