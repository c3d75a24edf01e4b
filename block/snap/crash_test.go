package snap

import (
	"errors"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// operations start from threeSnapshots. The collect that follows each of them does the merges.
var operations = map[string]func(*rig) error{
	"create": func(r *rig) error { return r.takeWith(4, func() { r.write(7*BlockSize, 2*BlockSize) }) },
	"remove all and create": func(r *rig) error {
		return errors.Join(r.remove(1), r.remove(2), r.remove(3), r.collect(), r.take(4))
	},
	"first writes": func(r *rig) error {
		r.write(8*BlockSize+512, 512)
		r.unmap(BlockSize, 2*BlockSize)
		r.write(0, 12*BlockSize)
		return nil
	},
	"remove oldest": func(r *rig) error { return r.remove(1) },
	"remove middle": func(r *rig) error { return r.remove(2) },
	"remove newest": func(r *rig) error { return r.remove(3) },
	"merge two":     func(r *rig) error { return errors.Join(r.remove(3), r.remove(2)) },
	"import":        func(r *rig) error { return r.importFrom(4, 2, len(r.live)) },
	"repair middle": func(r *rig) error { return r.repair(2) },
	"repair newest": func(r *rig) error { return r.repair(3) },
	"discard":       func(r *rig) error { r.allowLoss(); r.Discard("test"); return nil },
	"restart":       func(r *rig) error { defer r.start(); return r.Close() },
	"recover":       func(r *rig) error { r.m.open = 0; r.start(); return nil },
}

// cutEverywhere interrupts f at every write, and passes each restarted rig to then.
func cutEverywhere(t *testing.T, r *rig, f func(), then func(*rig)) {
	var states []*rig
	check(t, "without a cut", func() { r.atEveryWrite(f, func() { states = append(states, r.crash()) }) })
	for i, s := range states {
		check(t, fmt.Sprint("crash at write ", i), func() { then(s.crash().start().settle()) })
		for range testproc.Count(t, 3) {
			check(t, fmt.Sprint("power cut at write ", i), func() { then(s.cutPower().start().settle()) })
			check(t, fmt.Sprint("crash at write ", i, " and power cut during the recovery"), func() {
				next := s.crash()
				then(next.interrupt(func() { next.start() }).cutPower().start().settle())
			})
		}
	}
	t.Logf("PROOF cut at each of %d writes", len(states))
}

func TestPowerCutAtEveryWrite(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, operation := range operations {
		t.Run(name, func(t *testing.T) {
			r := threeSnapshots()
			cutEverywhere(t, r, func() { must(operation(r)); must(r.collect()) }, (*rig).finish)
		})
	}
	t.Run("rollback", func(t *testing.T) {
		r := threeSnapshots()
		must(r.take(4))
		cutEverywhere(t, r, func() { r.rollBack(1, 4) }, func(r *rig) { r.rollBack(1, 4); r.finish() })
	})
}

// TestErrorAtEveryFileOperation checks that a failure of the snapshot files can cost snapshots, but
// neither fails a write nor changes the contents of a snapshot.
func TestErrorAtEveryFileOperation(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, operation := range operations {
		for _, failure := range []error{unix.EIO, unix.ENOSPC} {
			for at, reached := 0, true; reached; at++ {
				check(t, fmt.Sprintf("%s: %v at operation %d", name, failure, at), func() {
					reached = failAt(operation, at, failure)
				})
			}
		}
	}
}

// failAt reports whether there were enough file operations. ENOSPC also fails all later writes.
func failAt(operation func(*rig) error, at int, failure error) bool {
	r, n := threeSnapshots(), 0
	r.m.before = func(op, name string) error {
		if name == "" {
			return nil
		}
		if n++; n == at+1 || n > at && op == "write" && noSpace(failure) {
			return failure
		}
		return nil
	}
	first := r.Device // the operation may restart it
	err := errors.Join(operation(r), r.collect())
	require(err == nil || n > at, "error without a fault: %v", err)
	r.write(7*BlockSize, 2*BlockSize)
	r.m.before = nil
	if first.lost[0] != "" || r.lost[0] != "" {
		r.allowLoss()
	}
	r.verify().cutPower().start().verify()
	r.finish()
	return n > at
}

func TestChainFilesAreDurableAfterAFailedDeletion(t *testing.T) {
	check(t, "power cut", func() {
		r := threeSnapshots()
		must(errors.Join(r.remove(1), r.remove(2), r.collect(), r.remove(3)))
		r.m.before = func(op, _ string) error {
			if op == "open" || op == "sync" {
				return unix.EIO
			}
			return nil
		}
		require(r.collect() != nil, "the failure was not reported")
		r.m.before = nil
		must(r.take(4))
		for range 20 {
			r.cutPower().start().verify()
		}
	})
}
