package replica

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

func TestOnlyWholeHolesAreDeallocatedTogether(t *testing.T) {
	const piece = core.MaxLen
	span := core.Range{Off: 512, Len: 3*piece + 4096}
	empty, allocated := splitByAllocation(span, []core.Range{{Off: 0, Len: 2 * piece}, {Off: 3 * piece, Len: piece}})
	want := [][]core.Range{
		{{Off: 512, Len: piece}, {Off: 512 + 3*piece, Len: 4096}},
		{{Off: 512 + piece, Len: piece}, {Off: 512 + 2*piece, Len: piece}},
	}
	if diff := cmp.Diff(want, [][]core.Range{empty, allocated}); diff != "" {
		t.Error(diff)
	}
}

// A long discard clears exactly its range on every replica, also where only a secondary has data.
func TestLongDiscardReachesAllReplicas(t *testing.T) {
	const size = 6 * core.MaxLen
	ctx := t.Context()
	l := newLab(t, size, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	d := l.serving().v.Device()
	for _, off := range []int64{0, 3*core.MaxLen + 8192, size - 4096} {
		if err := d.WriteAt(ctx, fill(7, 4096), off, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.store.WriteAt(ctx, fill(9, 4096), 2*core.MaxLen+8192, 0); err != nil {
		t.Fatal(err)
	}
	if err := d.Unmap(ctx, 4096, size-8192); err != nil {
		t.Fatal(err)
	}
	want, got := make([]byte, size), make([]byte, size)
	copy(want, fill(7, 4096))
	copy(want[size-4096:], fill(7, 4096))
	if err := d.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the volume has the wrong contents after the discard: %v", err)
	}
	l.same("a", "b")
}
