package lvmap

import (
	"errors"
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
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

// To grow is not to go on elsewhere: in another volume that has the name by now, or in a copy that lacks later writes.
func TestResizeKeepsWhatIsOpen(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*groups.Change, *meta.LV) error{
		"another has the name": func(c *groups.Change, v *meta.LV) error {
			v.Name = "old"
			return c.Create(&meta.LV{Name: "v", ID: id(7)}, meta.Request{Extents: 8})
		},
		"moved": func(c *groups.Change, v *meta.LV) error {
			a := v.Segments[0].Stripes[0]
			from := []meta.Run{{PV: c.Group.Group.PV(a.On), Start: a.Extent, Extents: 1}}
			_, err := c.Move(v, from, 1, meta.Request{})
			return errors.Join(err, c.Extend(v, meta.Request{Extents: 4}))
		},
	} {
		h := host(t)
		volume(t, h, "v", meta.Request{Extents: 4})
		d := opened(t, h, "v")
		edit(t, h, "vg0", func(c *groups.Change) error { return change(c, c.LV("v")) })
		if err := d.Resize(8 * 65536); err == nil || d.Info().Size != 4*65536 {
			t.Errorf("%s: it has %d bytes: %v", name, d.Info().Size, err)
		}
	}
}

func id(n int) ondisk.ID { return ondisk.ID(fmt.Sprintf("%032d", n)) }
