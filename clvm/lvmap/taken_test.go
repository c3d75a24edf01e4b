package lvmap

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

func opened(t *testing.T, h *groups.Host, name string) *Device {
	t.Helper()
	d, err := Open(t.Context(), h, "vg0", name, 512)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	return d
}

// edit changes a group as lvm2 does, which asks nobody.
func edit(t *testing.T, h *groups.Host, group string, f func(*groups.Change) error) {
	t.Helper()
	if err := h.Edit(t.Context(), group, groups.What{Always: true}, f); err != nil {
		t.Fatal(err)
	}
}

// lvconvert makes a mirror, a cached or a thin volume of one that is open. It keeps its UUID, and has no stripes.
func TestAVolumeIsConverted(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	edit(t, h, "vg0", func(c *groups.Change) error {
		c.LV("v").Segments = []meta.Segment{{Type: "zero", Extents: 4}}
		return nil
	})
	new(Watch).Look(t.Context(), []*Device{d})
	if err := d.WriteAt(t.Context(), make([]byte, 512), 0, 0); !errors.Is(err, ErrTaken) {
		t.Error(err)
	}
}
