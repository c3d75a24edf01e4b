package replica

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A secondary of an earlier release may evict only 2,048 extents four times per second, and fails
// when its log outgrows the metadata slot. It keeps up only with one piece of a discard at a time.
func TestDiscardsAreNotBatchedForOlderReplicas(t *testing.T) {
	const size = 64 * core.MaxLen
	l := newLab(t, size, "a", "b")
	l.opts = func(o *Options) { o.ClusterFormat = func() uint32 { return core.FormatWithHoles - 1 } }
	l.start("b", true)
	l.start("a", true)
	v := l.serving().v
	if err := v.Device().Unmap(t.Context(), 0, size); err != nil {
		t.Fatal(err)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if n := len(v.mu.ops); n > 1 {
		t.Errorf("%d pieces were in progress at once", n)
	}
}
