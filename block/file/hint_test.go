package file

import (
	"errors"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
)

const testHint = 64 << 10

// A hinted file allocates whole pieces. Discards return them, and hosts see only their own blocks as mapped.
func TestExtentHint(t *testing.T) {
	ctx, dir := t.Context(), mountNew(t, "xfs")
	for hint, want := range map[int64]int64{0: 4096, testHint: testHint} {
		s, err := Create(filepath.Join(dir, strconv.FormatInt(hint, 10)), 1<<20, Options{ExtentHint: hint})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		expect := func(when string, want int64, errs ...error) {
			t.Helper()
			if err := errors.Join(append(errs, s.Flush(ctx))...); err != nil || allocatedBytes(s.fd) != want {
				t.Fatalf("hint %d, %s: %d bytes are allocated, want %d: %v", hint, when, allocatedBytes(s.fd), want, err)
			}
		}
		const first, second = testHint + 8192, testHint + 32768
		p := block.Alloc(4096)
		p[0] = 1
		expect("after a write", want, s.WriteAt(ctx, p, first, 0))
		if es, err := s.Extents(ctx, 0, 1<<20); err != nil || len(es) != 3 || es[1] != (block.Extent{Off: first, Len: 4096, Mapped: true}) {
			t.Errorf("hint %d: the extents are %v: %v", hint, es, err)
		}
		expect("after the discard of a neighbor", max(want-4096, 4096), s.WriteAt(ctx, p, second, 0), s.Unmap(ctx, second, 4096))
		if clear(p); s.ReadAt(ctx, p, first) != nil || p[0] != 1 {
			t.Errorf("hint %d: the discard has destroyed its neighbor", hint)
		}
		expect("after the discard of all data", 0, s.Unmap(ctx, first, 4096))
	}
}

// Scattered writes to a hinted file leave the space that is reserved for the Raft log.
func TestHintedWritesKeepTheReserve(t *testing.T) {
	dir := mountNew(t, "xfs")
	room, err := NewRoom(dir)
	if err != nil {
		t.Fatal(err)
	}
	s, err := Create(filepath.Join(dir, "store"), 1<<30, Options{ExtentHint: testHint, Room: room})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for off := int64(0); err == nil; off += testHint {
		err = s.WriteAt(t.Context(), block.Alloc(4096), off, 0)
	}
	if free, size, _ := Space(dir); !errors.Is(err, block.ErrNoSpace) || free < Kept(size)-1<<20 {
		t.Errorf("%d bytes are free, but %d are reserved: %v", free, Kept(size), err)
	}
}
