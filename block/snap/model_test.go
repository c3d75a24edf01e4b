package snap

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestModel runs random operations, crashes and power cuts against a model.
func TestModel(t *testing.T) {
	t.Parallel()
	n := 0
	for seed := range testproc.Seeds(t, 20) {
		n++
		check(t, fmt.Sprint("seed ", seed), func() { runModel(int(seed)) })
	}
	t.Logf("PROOF %d seeds of %d operations on the snapshot files", n, modelSteps)
}

// TestMutations checks that the model test fails without the rules of SAFETY §9.1 and §9.2.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	testproc.RequireDetected(t, []testproc.Mutation{
		{Rules: string(mutation.SnapshotPreservesFirst)}, {Rules: string(mutation.SnapshotFlushesFirst)}})
}

func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	for seed := range 60 {
		if v := try(func() { runModel(seed) }); v != "" {
			fmt.Println("MISSED", seed, v)
			return
		}
	}
}

const modelSteps = 80

func runModel(seed int) {
	blockSize := []int{512, 4096}[seed%2]
	size := int64(9*BlockSize + 3*blockSize)
	if seed%127 == 59 {
		size += entriesPerPage * BlockSize // maps and batch headers have several pages
	}
	r := newRig(uint64(seed), size, blockSize)
	for id := uint64(1); id <= modelSteps; id++ {
		if r.rand.IntN(8) > 0 {
			r.step(id)
			r.verify().verifyRanges()
			continue
		}
		r = r.interrupt(func() { r.step(id) })
		if r.rand.IntN(3) == 0 {
			r = r.interrupt(func() { r.start() })
		}
		if r.rand.IntN(3) > 0 {
			r = r.cutPower()
		}
		r.start().settle()
	}
	r.finish()
}

func (r *rig) randomRange(size int) (off, n int64) {
	unit := r.Info().BlockSize
	first := r.rand.IntN(size / unit)
	most := size/unit - first
	if r.rand.IntN(6) > 0 {
		most = min(most, 2*BlockSize/unit)
	}
	return int64(first * unit), int64((1 + r.rand.IntN(most)) * unit)
}

// hostStep performs an operation that can happen at any time.
func (r *rig) hostStep() {
	switch off, n := r.randomRange(len(r.live)); r.rand.IntN(10) {
	case 0:
		r.unmap(off, n)
	case 1:
		clear(r.live[off : off+n])
		must(r.WriteZeroes(bg, off, n, 0))
	case 2:
		must(r.Flush(bg))
	case 3, 4:
		must(r.collect())
	default:
		r.write(off, n)
	}
}

// step performs a random operation. If it creates a snapshot, that snapshot gets the given ID.
func (r *rig) step(id uint64) {
	ids, unit := r.ids(), r.Info().BlockSize
	if len(ids) == 0 {
		must(r.takeWith(id, r.hostStep))
		return
	}
	switch some, k := ids[r.rand.IntN(len(ids))], r.rand.IntN(26); {
	case k < 3 || len(ids) > 5:
		must(r.remove(some))
	case k < 6:
		must(r.takeWith(id, r.hostStep))
	case k < 8:
		must(r.importFrom(id, some, max(unit, len(r.snaps[some])-r.rand.IntN(2)*unit)))
	case k == 8:
		must(r.repair(some))
	case k == 9:
		must(r.take(id))
		r.rollBack(some, id)
	case k == 10:
		r.live = append(r.live, make([]byte, (1+r.rand.IntN(5))*unit)...)
		must(r.Resize(int64(len(r.live))))
	case k == 11:
		must(r.Close())
		r.start()
	case k == 12:
		must(r.Prepare(id))
		if r.rand.IntN(3) > 0 {
			must(r.Cut(bg, id, nil)) // it is never committed
		}
	case k == 13 && r.rand.IntN(4) == 0:
		r.allowLoss()
		r.Discard("test")
		clear(r.snaps)
	default:
		r.hostStep()
	}
}

// verifyRanges checks ReadAt, Extents and Changed for a random range of a random snapshot.
func (r *rig) verifyRanges() {
	ids := r.ids()
	if len(ids) == 0 {
		return
	}
	id, since := ids[r.rand.IntN(len(ids))], ids[r.rand.IntN(len(ids))]
	s, want := r.reader(id), r.snaps[id]
	off, n := r.randomRange(len(want))
	got := make([]byte, n)
	must(s.ReadAt(bg, got, off))
	require(bytes.Equal(got, want[off:off+n]), "snapshot %d is wrong in [%d,+%d)", id, off, n)

	extents, err := s.Extents(bg, off, n)
	must(err)
	at := off
	for _, e := range extents {
		require(e.Off == at && e.Len > 0, "the extents %v are not adjacent", extents)
		at += e.Len
		require(e.Mapped || bytes.Equal(want[e.Off:at], make([]byte, e.Len)), "the hole %v has data", e)
	}
	require(at == off+n, "the extents %v do not end at %d", extents, off+n)

	changed, err := s.Changed(bg, since, off, n)
	must(err)
	patched := slices.Concat(r.snaps[since], make([]byte, max(0, len(want)-len(r.snaps[since]))))
	at = off
	for _, e := range changed {
		require(e.Off >= at && e.Off+e.Len <= off+n, "the changes %v are out of order or range", changed)
		at = e.Off + e.Len
		copy(patched[e.Off:], want[e.Off:at])
	}
	require(bytes.Equal(patched[off:off+n], got), "the changes %v from snapshot %d to %d are incomplete", changed, since, id)
}
