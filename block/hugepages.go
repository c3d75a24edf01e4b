package block

import (
	"bytes"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// Large buffers are cut from transparent huge pages. Direct I/O from such a buffer pins one page
// and needs one DMA segment. With ordinary pages, 1 MiB needs 256 segments, which is more than many
// controllers accept in one request.
const (
	hugePage = 2 << 20
	// minHuge is the smallest buffer that is worth a part of a huge page.
	minHuge  = 64 << 10
	slabSize = 2 * hugePage
	// maxSlabs limits the memory that is wasted because one buffer keeps its whole slab alive.
	maxSlabs = 16
)

// slabs hands out parts of huge pages. The slabs are on the Go heap, so a buffer that is never
// freed does not leak.
type slabs struct {
	mu   sync.Mutex
	rest []byte // rest is the unused part of the newest slab.
	live int    // live counts the slabs that the garbage collector has not reclaimed.
}

var hugeSlabs slabs

// slab has room for slabSize bytes that are aligned to a huge page.
type slab [slabSize + hugePage]byte

// hugeOnRequest reports whether the kernel uses huge pages only where a process asks for them.
var hugeOnRequest = sync.OnceValue(func() bool {
	mode, err := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	return err == nil && bytes.Contains(mode, []byte("[madvise]"))
})

// alloc returns n zero bytes, from a huge page if possible. n is a multiple of Align and at most
// slabSize.
func (s *slabs) alloc(n int) []byte {
	if n < minHuge {
		return Alloc(n)
	}
	s.mu.Lock()
	if len(s.rest) < n && !s.grow() {
		s.mu.Unlock()
		return Alloc(n)
	}
	b := s.rest[:n:n]
	s.rest = s.rest[n:]
	s.mu.Unlock()
	return b
}

// grow starts a new slab, and reports whether maxSlabs allowed that. The caller holds mu.
func (s *slabs) grow() bool {
	if s.live == maxSlabs {
		return false
	}
	s.live++
	b := new(slab)
	s.rest = alignedPart(b[:], hugePage)
	if hugeOnRequest() {
		_ = unix.Madvise(s.rest, unix.MADV_HUGEPAGE) // the buffers work without the advice
	}
	// Drop the ordinary pages that the heap may have here, so that the next access gets a huge page.
	_ = unix.Madvise(s.rest, unix.MADV_DONTNEED)
	runtime.SetFinalizer(b, s.reclaim) // unlike a cleanup, it runs before the memory is reused
	return true
}

// reclaim withdraws the advice for an unused slab, which would otherwise spread over the heap.
func (s *slabs) reclaim(b *slab) {
	if hugeOnRequest() {
		_ = unix.Madvise(alignedPart(b[:], hugePage), unix.MADV_NOHUGEPAGE)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.live--
}
