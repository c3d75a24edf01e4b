package snap

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
)

// repairDamage reads every block of every snapshot, and repairs what the device then reports.
func (r *rig) repairDamage() {
	for _, id := range r.ids() {
		s, want, p := r.reader(id), r.snaps[id], make([]byte, BlockSize)
		for off := int64(0); off < s.Info().Size; off += BlockSize {
			err := s.ReadAt(bg, p, off)
			require(errors.Is(err, block.ErrMedium) || err == nil && bytes.HasPrefix(want[off:], p),
				"snapshot %d is wrong at byte %d: error %v", id, off, err)
		}
		damage, err := s.Damage(bg)
		must(err)
		for _, e := range damage {
			must(r.Repair(id, func(dst block.Device) error { return dst.WriteAt(bg, want[e.Off:][:e.Len], e.Off, 0) }))
		}
	}
	must(r.collect())
	status, _ := r.verify().Status()
	require(!slices.ContainsFunc(status.Snapshots, func(s Snapshot) bool { return s.Damaged }), "still damaged: %v", status)
}

func TestDamageInEverySector(t *testing.T) {
	t.Parallel()
	intact := threeSnapshots()
	for name, i := range intact.m.dir.now {
		for at, s := range intact.m.inodes[*i].now {
			check(t, fmt.Sprintf("sector %d of %s", at, name), func() {
				r, damaged := intact.crash(), *s
				damaged[21] ^= 1
				r.m.inodes[*i].set(at, &damaged)
				if name == logName(3) && at == 0 { // a header in the middle of the replay
					clear(r.snaps)
				}
				r.start().repairDamage()
				r.finish()
			})
		}
	}
}

func TestMissingFile(t *testing.T) {
	intact := threeSnapshots()
	for name := range intact.m.dir.now {
		check(t, name, func() {
			r := intact.crash()
			must(r.m.Remove(name))
			if !strings.HasPrefix(name, "chain") {
				r.allowLoss()
			}
			r.start().repairDamage()
			r.finish()
		})
	}
}

func TestUnreadableBlockOfTheVolume(t *testing.T) {
	check(t, "overwrite", func() {
		r := threeSnapshots()
		r.m.before = func(op, name string) error {
			if op == "read" && name == "" {
				return block.ErrChecksum
			}
			return nil
		}
		r.write(9*BlockSize, BlockSize)
		must(r.WriteAt(bg, r.live[8*BlockSize:9*BlockSize], 8*BlockSize, block.Repair))
		r = r.cutPower().start()
		status, _ := r.Status()
		damage, err := r.reader(3).Damage(bg)
		must(err)
		require(status.Snapshots[2].Damaged && slices.Equal(damage, []block.Extent{{Off: 9 * BlockSize, Len: BlockSize, Mapped: true}}),
			"status %v, damage %v", status, damage)
		r.repairDamage()
	})
}
