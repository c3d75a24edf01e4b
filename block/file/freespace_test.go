package file

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestRoom fills a filesystem from several stores at once. The reserve must remain available, and
// allocated blocks must remain writable.
func TestRoom(t *testing.T) {
	testproc.NeedRoot(t, "to mount a tmpfs")
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=32m"); err != nil {
		t.Fatalf("no tmpfs can be mounted here: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	room, err := NewRoom(dir)
	if err != nil {
		t.Fatal(err)
	}
	_, size, err := Space(dir)
	if err != nil || Kept(size) != 2<<20 {
		t.Fatalf("of %d bytes %d are kept: %v", size, Kept(size), err)
	}

	const step = 64 << 10
	ctx, p := t.Context(), bytes.Repeat([]byte{1}, step)
	var ds [4]*File
	var got [len(ds)]int64
	var wg sync.WaitGroup
	for k := range ds {
		if ds[k], err = Create(filepath.Join(dir, string(rune('a'+k))), 64<<20,
			Options{Cache: Buffered, Room: room}); err != nil {
			t.Fatal(err)
		}
		defer ds[k].Close()
		wg.Go(func() {
			for off := int64(0); ; off += step {
				err := ds[k].WriteAt(ctx, p, off, 0)
				if errors.Is(err, block.ErrNoSpace) {
					got[k] = off
					return
				}
				if err != nil || off > 32<<20 {
					t.Errorf("store %d at %d: %v", k, off, err)
					return
				}
			}
		})
	}
	wg.Wait()
	// The space is not shared fairly. A store may get none, but the fullest has at least a quarter.
	k := slices.Index(got[:], slices.Max(got[:]))
	fullest, other := ds[k], ds[(k+1)%len(ds)]

	free, _, err := Space(dir)
	if err != nil || free < Kept(size)-int64(len(ds))*step || free > Kept(size)+4<<20 {
		t.Errorf("%d bytes are left, %d are kept: %v", free, Kept(size), err)
	}
	if err := fullest.WriteAt(ctx, p, 0, 0); err != nil {
		t.Errorf("blocks that the store has: %v", err)
	}
	if err := fullest.WriteZeroes(ctx, 48<<20, step, 0); !errors.Is(err, block.ErrNoSpace) {
		t.Errorf("zeroes that take blocks: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "log"), make([]byte, 1<<20), 0o600); err != nil {
		t.Errorf("the log: %v", err)
	}

	if err := fullest.Unmap(ctx, 0, 4<<20); err != nil {
		t.Fatal(err)
	}
	if err := other.WriteAt(ctx, p, 48<<20, 0); err != nil {
		t.Errorf("with free space again: %v", err)
	}
}

// TestRoomElsewhere checks that a Room does not apply to a store on another filesystem.
func TestRoomElsewhere(t *testing.T) {
	room, err := NewRoom("/proc")
	if err != nil {
		t.Fatal(err)
	}
	d := fresh(t, t.TempDir(), Options{Room: room})
	defer d.Close()
	if d.room != nil {
		t.Error("a store uses the reserve of another filesystem")
	}
}
