package snap

import (
	"errors"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// atEveryShortage runs f once for each call at which a resource can run out. The hook for
// machine.before fails that call and all later ones of its kind.
func atEveryShortage(t *testing.T, f func(hook func(op, name string) error)) {
	t.Helper()
	for kind, errno := range map[string]error{"open": unix.EMFILE, "write": unix.ENOSPC, "read": unix.ENOMEM} {
		for allowed, calls := 0, 0; calls >= allowed; allowed++ {
			calls = 0
			check(t, fmt.Sprintf("%v after %d calls", errno, allowed), func() {
				f(func(op, _ string) error {
					if op == kind {
						if calls++; calls > allowed {
							return errno
						}
					}
					return nil
				})
			})
		}
	}
}

func TestShortageDuringRecovery(t *testing.T) {
	for _, rank := range []Rank{Pinned, Valuable} {
		atEveryShortage(t, func(hook func(op, name string) error) {
			r := threeSnapshots().cutPower()
			r.m.before = hook
			_, err := OpenWithRanks(r.m.volume(), Options{Files: r.m, manual: true}, map[uint64]Rank{2: rank})
			if rank != Pinned {
				must(err)
				r.allowLoss()
			}
			r.cutPower().start().verify()
			r.crash().start().verify().finish()
		})
	}
}

func TestShortageWhilePreservingKeepsPinnedSnapshots(t *testing.T) {
	atEveryShortage(t, func(hook func(op, name string) error) {
		r := threeSnapshots().crash().start()
		r.SetRanks(map[uint64]Rank{2: Pinned})
		r.m.before = hook
		err := r.WriteAt(bg, r.live, 0, 0)
		require(err == nil || errors.Is(err, block.ErrNoSpace), "the write returned %v", err)
		r.m.before = nil
		r.verify().finish()
	})
}

func TestShortageIsNotDamage(t *testing.T) {
	atEveryShortage(t, func(hook func(op, name string) error) {
		r := threeSnapshots()
		r.m.before = hook
		err := r.reader(1).ReadAt(bg, block.Alloc(len(r.live)), 0)
		status, _ := r.Status()
		require(!errors.Is(err, block.ErrMedium) && !status.Snapshots[0].Damaged, "the snapshot counts as damaged: %v", err)
	})
}
