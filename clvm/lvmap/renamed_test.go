package lvmap

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// A renamed volume is found by its UUID, even if another volume has taken its name.
func TestRenamedVolume(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 2, Stripes: 1})
	var id string
	if err := h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
		v := c.LV("v")
		id, v.Name = v.ID.String(), "w"
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	volume(t, h, "v", meta.Request{Extents: 1, Stripes: 1})
	d, err := open(t.Context(), h, "vg0", "v", Here{Recorded: id}, 512)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if err := h.Edit(t.Context(), "vg0", groups.What{},
		func(c *groups.Change) error { return c.Extend(c.LV("w"), meta.Request{Extents: 1}) }); err != nil {
		t.Fatal(err)
	}
	seen, err := look(t.Context(), h, "vg0", "v", id)
	if err != nil || seen.Size != 3<<16 || d.ID() != id {
		t.Fatalf("opened %s instead of %s, and saw %+v: %v", d.ID(), id, seen, err)
	}
	if err := d.Resize(seen.Size); err != nil {
		t.Error(err)
	}
}
