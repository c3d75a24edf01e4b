package snap

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func take(d *Device, id uint64) {
	must(errors.Join(d.Prepare(id), d.Cut(bg, id, nil), d.Commit(bg, id, d.Info().Size)))
}

func onDisk(f *file.File, err error) *Device {
	must(err)
	return Open(f, Options{Files: Dir(f.Path() + ".snap")})
}

func TestConformance(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const size = 256 << 10
	content := bytes.Repeat([]byte{7}, size)
	for name, wrap := range map[string]func(block.Device) block.Device{
		"sync": func(d block.Device) block.Device { return d }, "async": blocktest.Started} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			root := t.TempDir()
			blocktest.Run(t, blocktest.Store{
				New: func(rapid.TB) block.Device {
					dir, err := os.MkdirTemp(root, "")
					must(err)
					d := onDisk(file.Create(filepath.Join(dir, "v"), size, file.Options{}))
					must(d.WriteAt(bg, content, 0, 0))
					take(d, 1)
					must(d.Unmap(bg, 0, size))
					take(d, 2)
					return wrap(d)
				},
				Reopen: func(_ rapid.TB, old block.Device) block.Device {
					for w, ok := old.(block.Wrapper); ok; w, ok = old.(block.Wrapper) {
						old = w.Inner()
					}
					r := rig{Device: onDisk(file.Open(old.(*file.File).Path(), file.Options{}))}
					requireContent(r.reader(1), content, "snapshot 1")
					requireContent(r.reader(2), make([]byte, size), "snapshot 2")
					return wrap(r.Device)
				},
			})
		})
	}
}

// TestLongLog covers writes that need several batches, and a replay that starts at a checkpoint.
func TestLongLog(t *testing.T) {
	check(t, "power cut", func() {
		const n = checkpointPages * BlockSize
		r := newRig(1, n+BlockSize, 4096)
		for off := int64(0); off <= n; off += BlockSize {
			r.randomize(r.live[off:][:sectorSize])
			must(r.m.volume().f.WriteAt(r.live[off:][:sectorSize], off))
		}
		must(r.take(1))
		r.unmap(0, n)
		must(r.collect())
		require(r.chain.Load().Layers[0].Logs[0].Replay > 0, "no checkpoint was written")
		r.write(n, BlockSize)
		r.cutPower().start().verify()
	})
}

func TestChangedAndExtentsAreExact(t *testing.T) {
	check(t, "snapshot 2", func() {
		s := threeSnapshots().reader(2)
		blocks := func(off, n int64, mapped bool) block.Extent {
			return block.Extent{Off: off * BlockSize, Len: n * BlockSize, Mapped: mapped}
		}
		got, err := s.Changed(bg, 3, 0, s.Info().Size)
		require(slices.Equal(got, []block.Extent{blocks(0, 1, true), blocks(3, 3, true)}), "changed: %v, %v", got, err)
		got, err = s.Extents(bg, 0, s.Info().Size)
		require(slices.Equal(got, []block.Extent{blocks(0, 10, true), blocks(10, 2, false)}), "extents: %v, %v", got, err)
	})
}

func TestMemoryPerTiB(t *testing.T) {
	heap := func() int64 {
		var s runtime.MemStats
		runtime.GC()
		runtime.GC() // the second run empties the pools
		runtime.ReadMemStats(&s)
		return int64(s.HeapAlloc)
	}
	m := newMachine(1<<40, 4096)
	before := heap()
	d := Open(m.volume(), Options{Files: m, manual: true})
	for id := range uint64(3) {
		take(d, id+1)
		for off := int64(0); off < 1<<40; off += pageBits * BlockSize {
			must(d.WriteAt(bg, zeroBlock, off, 0))
		}
		must(d.collect())
	}
	for _, n := range m.inodes {
		*n = *newCached[int64, sector]() // the simulated disk does not count
	}
	used := heap() - before
	must(d.Close())
	result := fmt.Sprintf("three snapshots of 1 TiB with writes in every GiB use %.1f MiB", float64(used)/(1<<20))
	if used > 40<<20 {
		t.Fatal(result)
	}
	t.Log("PROOF", result)
}
