package block

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"
)

// Buffers are aligned, zeroed and disjoint, within the limit of slabs and beyond it. Slabs whose
// buffers were never freed become available again.
func TestSlabs(t *testing.T) {
	var s slabs
	live := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.live
	}
	var all [][]byte
	for i, total := 0, 0; total < (maxSlabs+1)*slabSize; i++ {
		n := minHuge << (i % 5)
		b := s.alloc(n)
		if len(b) != n || cap(b) != n || !Aligned(b, Align) || bytes.Count(b, []byte{0}) != n {
			t.Fatalf("buffer %d is not %d aligned zero bytes", i, n)
		}
		copy(b, bytes.Repeat([]byte{byte(i + 1)}, n))
		all, total = append(all, b), total+n
	}
	if live() != maxSlabs || !Aligned(all[0], hugePage) {
		t.Errorf("there are %d slabs, the first at %p; want %d, aligned to huge pages", live(), all[0], maxSlabs)
	}
	for i, b := range all {
		if bytes.Count(b, []byte{byte(i + 1)}) != len(b) {
			t.Fatalf("buffer %d was overwritten", i)
		}
	}
	clear(all)
	for end := time.Now().Add(time.Minute); live() > 1; runtime.GC() {
		if time.Now().After(end) {
			t.Fatalf("%d slabs count as live without any buffer", live())
		}
	}
}

// The advice to use huge pages does not spread over the heap as slabs are reclaimed.
func TestHugePageAdviceIsBounded(t *testing.T) {
	var s slabs
	var others [][]byte
	before := advisedBytes(t)
	for range 3 * maxSlabs {
		s.alloc(slabSize)
		runtime.GC()
		others = append(others, make([]byte, slabSize+hugePage)) // reuses a reclaimed slab
	}
	if n := advisedBytes(t) - before; n > maxSlabs*slabSize {
		t.Errorf("%d MiB have MADV_HUGEPAGE, want at most %d", n>>20, maxSlabs*slabSize>>20)
	}
	runtime.KeepAlive(others)
}

func advisedBytes(t *testing.T) (n int) {
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	kib := 0
	for l := range strings.Lines(string(smaps)) {
		_, _ = fmt.Sscanf(l, "Size: %d", &kib)
		if strings.HasPrefix(l, "VmFlags:") && strings.Contains(l, " hg") {
			n += kib << 10
		}
	}
	return n
}
