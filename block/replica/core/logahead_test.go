package core_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Twenty scattered writes per second gain almost nothing from logging ahead on a volume of 1 TiB,
// so they must not leave much more to compare than the extents that they have written.
func TestLightScatteredWritesKeepTheLogShort(t *testing.T) {
	const extents, writes = 1 << 18, 20 * 30
	l, additions := largeLab(t, extents, core.Options{})
	r := rand.New(rand.NewPCG(1, 2))
	for range writes {
		l.touch(r.Int64N(extents), 4096)
		l.pass(50 * time.Millisecond)
	}
	if n := l.node("a").logged(); n > 4*writes {
		t.Errorf("%d writes in 30 s have put %d GiB in the log, and %d of them still waited for it",
			writes, int64(n)*core.ExtentSize>>30, *additions)
	}
}
