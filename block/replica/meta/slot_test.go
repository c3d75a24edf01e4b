package meta

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// An addition to a long activity log writes a few pages. After each of those writes, and with any
// of them missing, the file has the old log or the new one.
func TestAdditionToALongLogWritesLittle(t *testing.T) {
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	var extents []uint32
	for _, e := range rand.New(rand.NewPCG(5, 6)).Perm(1 << 16)[:8192] {
		extents = append(extents, uint32(e))
	}
	const long = 8000
	logOf := func(image []byte) []uint32 {
		g, err := open(&recordingDisk{now: image}, "x", id, int64(len(image)))
		if err != nil {
			t.Fatal(err)
		}
		return g.Durable().Active
	}
	apply := func(p *core.Persist) {
		p.Sync = true
		if f.Apply(p) != nil {
			t.Fatal(f.err)
		}
	}
	apply(&core.Persist{Add: extents[:long-1]})
	apply(&core.Persist{Add: extents[long-1 : long]})
	for n := long; n < len(extents); n += 32 {
		before, from := slices.Clone(d.now), len(d.log)
		apply(&core.Persist{Add: extents[n : n+32]})
		old, want := slices.Sorted(slices.Values(extents[:n])), slices.Sorted(slices.Values(extents[:n+32]))
		events, written := d.log[from:], 0
		for i, e := range events {
			written += len(e.data)
			for _, some := range [][]event{events[:i], slices.Delete(slices.Clone(events), i, i+1)} {
				if got := logOf(replay(slices.Clone(before), some)); !slices.Equal(got, old) && !slices.Equal(got, want) {
					t.Fatalf("write %d of an addition to %d extents leaves %d", i, n, len(got))
				}
			}
		}
		if written > 2*3*page || !slices.Equal(logOf(d.now), want) {
			t.Fatalf("an addition to %d extents wrote %d bytes, or the log is wrong", n, written)
		}
	}
	apply(&core.Persist{Drop: extents[10:]})
	apply(&core.Persist{Add: extents[10:2000]})
	apply(&core.Persist{Add: extents[2000:4000]})
	if !slices.Equal(logOf(d.now), slices.Sorted(slices.Values(extents[:4000]))) {
		t.Error("the log is wrong after it has shrunk and grown again")
	}
}
