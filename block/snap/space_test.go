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

func TestEvictionOrder(t *testing.T) {
	check(t, "two devices", func() {
		rigs := []*rig{newRig(1, BlockSize, 512), newRig(2, BlockSize, 512)}
		space := &Space{Free: func() int64 { return 1<<30 - rigs[0].m.used() - rigs[1].m.used() }}
		for _, r := range rigs {
			r.Device = Open(r.m.volume(), Options{Files: r.m, Space: space, manual: true})
			r.SetRanks(map[uint64]Rank{1: Pinned, 2: Valuable, 5: Expendable})
		}
		for id := uint64(1); id <= 6; id++ {
			must(rigs[id%2].take(id))
			rigs[id%2].write(0, BlockSize)
			must(rigs[id%2].collect())
		}
		for _, id := range []uint64{5, 3, 4, 6, 2} {
			space.Margin = space.Free() + 1
			space.KeepMargin()
			delete(rigs[id%2].snaps, id)
			rigs[0].verify()
			rigs[1].verify()
		}
		space.Margin = 1 << 30
		space.KeepMargin()
		require(errors.Is(rigs[1].verify().Prepare(7), block.ErrNoSpace), "a snapshot was admitted below the margin")
	})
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
