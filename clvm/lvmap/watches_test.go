package lvmap

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// While the look at one group does not end, that at another one is made again and again.
func TestAGroupThatHangsHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	var open []*Device
	h := host(t)
	for _, h := range []*groups.Host{host(t), h} {
		volume(t, h, "v", meta.Request{Extents: 4})
		open = append(open, opened(t, h, "v"))
	}
	hangs, well := open[0], open[1]
	hangs.vg = id(8) // both were made with the same
	var w Watches
	defer w.Wait()
	hangs.mu.Lock()
	defer hangs.mu.Unlock()

	told := make(chan *Device, 2)
	for _, size := range []int64{5, 6} {
		edit(t, h, "vg0", func(c *groups.Change) error { return c.Extend(c.LV("v"), meta.Request{Extents: 1}) })
		for end := time.Now().Add(time.Minute); len(told) == 0; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("nobody is told of %d extents", size)
			}
			w.Look(t.Context(), open, func(d *Device) { told <- d })
		}
		if d := <-told; d != well || d.Has() != size*65536 {
			t.Errorf("%d bytes are told for %d extents", d.Has(), size)
		}
	}
}
