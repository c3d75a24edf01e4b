package file

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mountNew mounts a small new filesystem of the given type, and returns its directory.
func mountNew(t *testing.T, kind string) string {
	t.Helper()
	dir, image := filepath.Join(t.TempDir(), "mnt"), filepath.Join(t.TempDir(), "image")
	if kind == "tmpfs" {
		testproc.SmallFS(t, dir, "128m")
		return dir
	}
	testproc.NeedRoot(t, "to mount a filesystem")
	script := `mkdir "$1" && truncate -s 320M "$2" && PATH=$PATH:/usr/sbin mkfs.$0 -q "$2" && mount -o loop "$2" "$1"`
	out, err := exec.Command("sh", "-c", script, kind, dir, image).CombinedOutput()
	testproc.OnlyIf(t, err == nil, "this machine cannot mount "+kind+": "+string(out))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// An allocated file keeps its space through discards and growth, and stays writable on a full
// filesystem. Freeing the space keeps the data.
func TestAllocatedFile(t *testing.T) {
	const size = 16 << 20
	for _, kind := range []string{"tmpfs", "ext4", "xfs"} {
		t.Run(kind, func(t *testing.T) {
			ctx, dir := t.Context(), mountNew(t, kind)
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			room, err := NewRoom(dir)
			must(err)
			path, ballast := filepath.Join(dir, "store"), filepath.Join(dir, "ballast")
			s, err := Create(path, size/2, Options{Room: room, KeepAllocated: true})
			must(err)
			defer s.Close()
			expectMissing := func(when string, upTo, want int64) {
				t.Helper()
				if got, err := Unallocated(path, upTo); err != nil || got != want {
					t.Fatalf("%s: %d bytes are unallocated, want %d; %v", when, got, want, err)
				}
			}
			data, got := block.Alloc(1<<20), block.Alloc(1<<20)
			copy(data, bytes.Repeat([]byte("data"), len(data)/4))
			expect := func(off int64, want []byte) {
				t.Helper()
				if must(s.ReadAt(ctx, got, off)); !bytes.Equal(got, want) {
					t.Fatalf("wrong data at %d", off)
				}
			}

			must(s.WriteAt(ctx, data, 0, 0))
			expectMissing("at first", size, size-1<<20)
			must(Allocate(ctx, path, 2*size))
			must(s.FreeTail(ctx))
			expectMissing("without the tail", size, size/2)
			must(Allocate(ctx, path, size))
			must(s.Resize(size))
			expectMissing("after the growth", size, 0)
			if es, err := s.Extents(block.ByAllocation(ctx), size/2, size/2); err != nil || len(es) != 1 || es[0].Mapped {
				t.Fatalf("the unused space counts as data: %v, %v", es, err)
			}
			must(s.WriteAt(ctx, data, 1<<20, 0))
			must(s.Unmap(ctx, 1<<20, size-1<<20))
			expect(1<<20, zeroes())
			expectMissing("after a discard", size, 0)

			must(testproc.Fill(ballast))
			room.left.Store(0)
			must(Allocate(ctx, path, size))
			for off := int64(1 << 20); off < size/2; off += 8192 {
				must(s.WriteAt(ctx, data[:4096], off, 0))
			}
			must(s.WriteZeroes(ctx, 1<<20, size/2, block.MayUnmap|block.FUA))
			expect(1<<20, zeroes())
			expectMissing("after a discard on the full filesystem", size, 0)
			must(s.WriteAt(ctx, data, 2<<20, block.FUA))

			must(os.Remove(ballast))
			s.KeepAllocated(false)
			must(s.FreeUnwritten(ctx))
			if missing, err := Unallocated(path, size); err != nil || missing < size/4 {
				t.Errorf("only %d bytes were freed; %v", missing, err)
			}
			expect(0, data)
			expect(2<<20, data)
		})
	}
}
