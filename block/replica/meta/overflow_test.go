package meta

import (
	"math/rand/v2"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A replica that is resynchronized after a crash has its old log pinned, and fills a new one. A
// second crash must leave about those two logs to compare (docs/manual/tuning.md).
func TestTwoOfTheLargestLogsFit(t *testing.T) {
	const volume = 4 << 40
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	p := &core.Persist{Sync: true}
	n := 2 * core.Options{}.WithLogSize(core.MaxLogSize).Extents
	for _, e := range rand.New(rand.NewPCG(5, 6)).Perm(volume / core.ExtentSize)[:n] {
		p.Add = append(p.Add, uint32(e))
	}
	if err := f.Apply(p); err != nil {
		t.Fatal(err)
	}
	g, err := open(&recordingDisk{now: d.now}, "x", id, int64(len(d.now)))
	if err != nil {
		t.Fatal(err)
	}
	if got := int64(len(g.Durable().Active)) * core.ExtentSize; got > 2*core.MaxLogSize {
		t.Errorf("a log of %d GiB has become %d GiB", int64(n)*core.ExtentSize>>30, got>>30)
	}
}
