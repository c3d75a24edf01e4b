package snap

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

func (r *rig) requireRepaired(want ...uint64) {
	var got []uint64
	status, _ := r.Status()
	for _, s := range status.Snapshots {
		if s.Repaired {
			got = append(got, s.ID)
		}
	}
	require(slices.Equal(got, want), "the snapshots %v are marked as repaired, want %v", got, want)
}

func TestRepairMarksTheEarlierSnapshots(t *testing.T) {
	for name, repair := range map[string]func(*rig) error{
		"write":    func(r *rig) error { return r.WriteAt(bg, r.live[:BlockSize], 0, block.Repair) },
		"zeroes":   func(r *rig) error { return r.WriteZeroes(bg, 11*BlockSize, BlockSize, block.Repair) },
		"snapshot": func(r *rig) error { return r.repair(2) },
	} {
		check(t, name, func() {
			r := threeSnapshots()
			r.requireRepaired()
			must(repair(r))
			must(r.take(4))
			must(r.remove(1))
			must(r.collect())
			r.cutPower().start().requireRepaired(2, 3)
		})
	}
}

func TestImportedSnapshotInheritsTheMark(t *testing.T) {
	check(t, "import", func() {
		r := threeSnapshots()
		must(r.remove(2))
		r.MarkRepaired()
		must(r.importFrom(2, 3, 12*BlockSize))
		r.requireRepaired(1, 2, 3)
	})
}

func TestRepairProceedsWithoutItsRecord(t *testing.T) {
	check(t, "full disk", func() {
		r := threeSnapshots()
		r.m.before = func(_, name string) error {
			if strings.HasPrefix(name, "chain") {
				return unix.ENOSPC
			}
			return nil
		}
		must(r.WriteAt(bg, r.live[:BlockSize], 0, block.Repair))
		r.requireRepaired(1, 2, 3)
	})
}
