package block

import (
	"sync"
	"unsafe"
)

// Align is the alignment of the buffers returned by Alloc and Get. It is sufficient for direct I/O
// on all devices and filesystems in use.
const Align = 4096

// Alloc returns n zero bytes aligned to Align, so that a backing store can use them for direct I/O
// without copying.
func Alloc(n int) []byte { return alignedPart(make([]byte, n+Align), Align) }

// alignedPart returns the len(b)-align bytes of b that start at a multiple of align.
func alignedPart(b []byte, align int) []byte {
	o := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) & uintptr(align-1))
	end := o + len(b) - align
	return b[o:end:end]
}

// Aligned reports whether p starts at a multiple of a, which must be a power of two.
func Aligned(p []byte, a int) bool {
	return len(p) == 0 || uintptr(unsafe.Pointer(unsafe.SliceData(p)))&uintptr(a-1) == 0
}

// The size classes of the pool.
const (
	minClass = 12 // 4 KiB
	maxClass = 20 // 1 MiB
)

// Buf is a pooled, aligned buffer. The user may shorten B, and Free still returns the whole buffer.
type Buf struct {
	B     []byte
	class int8
}

var pools [maxClass - minClass + 1]sync.Pool

// Get returns a buffer of n bytes with undefined contents. Buffers above 1 MiB are not pooled.
func Get(n int) *Buf {
	c := minClass
	for n > 1<<c && c <= maxClass {
		c++
	}
	if c > maxClass {
		return &Buf{B: Alloc(n), class: -1}
	}
	if v := pools[c-minClass].Get(); v != nil {
		b := v.(*Buf)
		b.B = b.B[:n]
		return b
	}
	return &Buf{B: hugeSlabs.alloc(1 << c)[:n], class: int8(c - minClass)}
}

// Free returns the buffer to the pool; b and b.B must not be used afterwards.
func (b *Buf) Free() {
	if b == nil || b.class < 0 {
		return
	}
	b.B = b.B[:1<<(int(b.class)+minClass)]
	pools[b.class].Put(b)
}
