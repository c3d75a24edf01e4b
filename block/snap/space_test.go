package snap

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
)

// disk is a filesystem with several devices, each with 64 allocated blocks and 64 holes.
type disk struct {
	rigs []*rig
	size int64
}

func newDisk(devices int) *disk {
	k := &disk{size: 1 << 30}
	space := &Space{Free: func() int64 { return k.size - k.used() }, Margin: 16 * BlockSize}
	for i := range devices {
		r := newRig(uint64(i), 128*BlockSize, 512)
		r.write(0, 64*BlockSize)
		r.Device = Open(r.m.volume(), Options{Files: r.m, Space: space, manual: true,
			Allocates: func(off, _ int64) bool { return off >= 64*BlockSize }})
		k.rigs = append(k.rigs, r)
	}
	return k
}

func (k *disk) used() (n int64) {
	for _, r := range k.rigs {
		n += r.m.used()
	}
	return n
}

func (k *disk) leave(blocks int64) { k.size = k.used() + blocks*BlockSize }

// preserving takes a snapshot, and then overwrites n blocks.
func (r *rig) preserving(id uint64, first, n int64) {
	must(r.take(id))
	r.write(first*BlockSize, n*BlockSize)
	must(r.collect())
}

// expect requires exactly these snapshots, with their contents.
func (r *rig) expect(ids ...uint64) {
	r.allowLoss()
	got := r.settle().ids()
	require(slices.Equal(got, ids), "the snapshots are %v, want %v", got, ids)
}

func (r *rig) refusesWrite(first, n int64) {
	err := r.WriteAt(bg, make([]byte, n*BlockSize), first*BlockSize, 0)
	require(errors.Is(err, block.ErrNoSpace), "the write returned %v", err)
}

func TestEvictionOrder(t *testing.T) {
	check(t, "two devices", func() {
		k := newDisk(2)
		rigs, space := k.rigs, k.rigs[0].o.Space
		for id := uint64(1); id <= 6; id++ {
			rigs[id%2].SetRanks(map[uint64]Rank{1: Pinned, 2: Valuable, 5: Expendable})
			rigs[id%2].preserving(id, 0, 1)
		}
		for _, id := range []uint64{5, 3, 4, 6, 2} {
			space.reclaim(space.Free() + 1)
			delete(rigs[id%2].snaps, id)
			rigs[0].verify()
			rigs[1].verify()
		}
		k.leave(31)
		require(errors.Is(rigs[1].verify().Prepare(7), block.ErrNoSpace), "a snapshot was admitted near the margin")
	})
}

func TestFullDiskEvictsOnlyWhatHelps(t *testing.T) {
	check(t, "an older snapshot would inherit the blocks", func() {
		k := newDisk(2)
		a, b := k.rigs[0], k.rigs[1]
		a.SetRanks(map[uint64]Rank{2: Expendable})
		a.preserving(1, 0, 16)
		a.preserving(2, 16, 16)
		b.preserving(3, 0, 1)
		k.leave(0)
		b.write(8*BlockSize, 8*BlockSize)
		a.expect(2)
		b.expect(3)
	})
	check(t, "no eviction frees enough", func() {
		k := newDisk(2)
		a, b := k.rigs[0], k.rigs[1]
		a.preserving(1, 0, 1)
		b.preserving(2, 0, 1)
		k.leave(0)
		b.refusesWrite(64, 32)
		b.expect(2)
		b.write(0, 32*BlockSize) // it needs no space without the snapshot
		a.expect(1)
		b.expect()
	})
}

// Filling holes costs no snapshot, neither in the space that only the inner device may use nor at its end.
func TestAppendingKeepsSnapshots(t *testing.T) {
	check(t, "a thin volume fills the disk", func() {
		k := newDisk(1)
		r := k.rigs[0]
		r.o.Extra = 32 * BlockSize
		must(r.take(1))
		k.leave(0)
		r.write(64*BlockSize, 8*BlockSize)
		r.write(71*BlockSize, 2*BlockSize) // it overlaps the previous write
		r.expect(1)
		k.leave(-16)
		r.refusesWrite(73, 1)
		r.expect(1)
	})
}

func TestOnlyHostsEvict(t *testing.T) {
	for _, p := range []Priority{Sparing, Background} {
		check(t, fmt.Sprint("priority ", p), func() {
			k := newDisk(1)
			r := k.rigs[0]
			r.preserving(1, 0, 16)
			r.preserving(2, 0, 1)
			r.SetPriority(p)
			if k.leave(8); p == Background {
				r.refusesWrite(1, 1)
				r.refusesWrite(64, 1)
			} else {
				r.write(BlockSize, BlockSize)
			}
			k.leave(0)
			r.refusesWrite(2, 1)
			r.write(0, BlockSize) // it needs no space
			r.expect(1, 2)
			r.SetPriority(Evicting)
			r.write(2*BlockSize, BlockSize)
			r.expect(2)
		})
	}
}

func TestWritesUnderAHoldFailFirst(t *testing.T) {
	check(t, "two devices", func() {
		k := newDisk(2)
		held, other := k.rigs[0], k.rigs[1]
		held.preserving(1, 0, 32)
		held.SetRanks(map[uint64]Rank{1: Held})
		other.preserving(2, 0, 1)
		k.leave(8)
		held.refusesWrite(32, 1)
		held.write(0, BlockSize)
		other.write(BlockSize, BlockSize)
		other.expect(2)
		k.leave(0)
		other.write(0, 32*BlockSize)
		held.expect(1)
	})
}

// TestLayoutPredictsRemovals compares the layout with the space that each set of removals frees.
func TestLayoutPredictsRemovals(t *testing.T) {
	for set := range 16 {
		check(t, fmt.Sprintf("set %04b", set), func() {
			r := newDisk(1).rigs[0]
			var ids []uint64
			for i, first := range []int64{0, 32, 16, 0} {
				if r.preserving(uint64(i+1), first, 32); set&(1<<i) != 0 {
					ids = append(ids, uint64(i+1))
				}
			}
			before, predicted := r.m.used(), r.Layout(bg).Freed(ids)
			for _, id := range ids {
				must(r.remove(id))
			}
			must(r.collect())
			freed := before - r.m.used()
			require(max(freed-predicted, predicted-freed) <= 4*BlockSize, "%d bytes were freed, not %d", freed, predicted)
		})
	}
}

// TestDiskFillsAtEverySector runs out of space in the log, the map and the volume, with and without
// a warning from Space.Free.
func TestDiskFillsAtEverySector(t *testing.T) {
	t.Parallel()
	for free := int64(0); free < 6*BlockSize; free += sectorSize {
		check(t, fmt.Sprint(free, " bytes free"), func() {
			r := threeSnapshots()
			r.m.capacity = r.m.used() + free
			r.allowLoss()
			r.write(8*BlockSize, 4*BlockSize)
			r.finish()
		})
		check(t, fmt.Sprint(free, " bytes free with a pinned snapshot"), func() {
			r := threeSnapshots()
			r.SetRanks(map[uint64]Rank{3: Pinned})
			r.m.capacity, r.o.Space.Free = r.m.used()+free, nil
			err := r.WriteAt(bg, make([]byte, 10*BlockSize), 0, 0)
			require(errors.Is(err, block.ErrNoSpace), "the write returned %v", err)
			r.verify().cutPower().start().verify()
			r.m.capacity = math.MaxInt64
			must(r.take(4))
			r.finish()
		})
	}
}

func TestStartedWriteEvictsForTheVolume(t *testing.T) {
	check(t, "full disk", func() {
		r := threeSnapshots()
		r.unmap(0, BlockSize)
		must(r.Close())
		r.Device = Open(fault.Starts(r.m.volume()), r.o)
		r.m.capacity = r.m.used()
		r.randomize(r.live[:BlockSize])
		end := blocktest.NewEnd()
		r.StartWrite(r.live[:BlockSize], 0, 0, end)
		r.Push()
		must(end.Wait())
		r.allowLoss()
		require(!slices.Contains(r.verify().ids(), 1), "the oldest snapshot was kept")
	})
}

func TestRemovalNeedsNoSpace(t *testing.T) {
	for id := uint64(1); id <= 3; id++ {
		check(t, fmt.Sprint("snapshot ", id), func() {
			r := newRig(1, 128*BlockSize, 512)
			r.write(0, 128*BlockSize)
			for i := int64(1); i <= 3; i++ {
				must(r.take(uint64(i)))
				r.write(0, BlockSize)
				r.write(i*32*BlockSize, BlockSize) // a merge must allocate space for this entry
			}
			before := r.m.used()
			r.m.capacity = 0
			must(r.remove(id))
			err := r.collect()
			require(err == nil || id > 1 && noSpace(err), "collect: %v", err)
			require(r.m.used() <= before-2*BlockSize, "only %d bytes were freed", before-r.m.used())
			r.verify().m.capacity = before
			r.cutPower().start().verify()
			must(r.collect())
			status, _ := r.verify().Status()
			require(!status.Reclaiming, "the merge has not finished")
		})
	}
}

// Another application may free space between a failed write and the search for a snapshot to evict.
func TestWriteIsRepeatedWhenSpaceWasFreed(t *testing.T) {
	for name, first := range map[string]int64{"preserving old data": 8, "writing into a hole": 64} {
		check(t, name, func() {
			k := newDisk(1)
			r := k.rigs[0]
			r.SetRanks(map[uint64]Rank{1: Held})
			r.preserving(1, 0, 1)
			r.write(64*BlockSize, BlockSize) // so that this block needs no preserving
			full, free := true, r.o.Space.Free
			r.o.Space.Free = func() int64 {
				if full {
					full = false
					return 0
				}
				return free()
			}
			r.write(first*BlockSize, BlockSize)
			require(!full, "the write did not check the free space")
			r.expect(1)
		})
	}
}
