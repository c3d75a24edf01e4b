package lvmap

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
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

// edit changes a group as lvm2 does, without checking for open volumes.
func edit(t *testing.T, h *groups.Host, group string, f func(*groups.Change) error) {
	t.Helper()
	if err := h.Edit(t.Context(), group, groups.What{Always: true}, f); err != nil {
		t.Fatal(err)
	}
}

// lvconvert turns an open volume into a mirrored, cached or thin volume. The volume keeps its UUID
// but no longer has stripes.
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

// The first write after a reduction is refused, although no periodic check has run.
func TestNoWriteFollowsAReduction(t *testing.T) {
	t.Parallel()
	for _, idle := range []bool{false, true} {
		h := host(t)
		volume(t, h, "v", meta.Request{Extents: 4})
		d := opened(t, h, "v")
		if idle { // the next write then vouches for the following ones
			if err := os.Chtimes(lockDirOf(h.Locker), time.Time{}, time.Now().Add(-time.Hour)); err != nil {
				t.Fatal(err)
			}
		}
		var checks [2]*extentCheck
		for i := range checks {
			if err := d.WriteAt(t.Context(), make([]byte, 512), 3*65536, 0); err != nil {
				t.Fatal(err)
			}
			checks[i] = d.guard.last
		}
		if idle && checks[0] != checks[1] {
			t.Error("a write has read the metadata, although no command had run")
		}
		edit(t, h, "vg0", func(c *groups.Change) error {
			c.LV("v").Segments[0].Extents = 2
			return nil
		})
		if err := d.WriteAt(t.Context(), make([]byte, 512), 3*65536, 0); !errors.Is(err, ErrTaken) {
			t.Errorf("idle %v: the write to a freed extent returns %v", idle, err)
		}
	}
}

// Resize must not switch to other extents: neither to another volume that now has the name, nor to
// a moved copy that is missing later writes.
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

// A volume is also taken away if its group is removed, wherever the group's metadata is stored.
// Missing disks do not count as a removal.
func TestEveryWayToLoseExtents(t *testing.T) {
	t.Parallel()
	type step func(t *testing.T, h *groups.Host)
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	lvremove := func(group string) step {
		return func(t *testing.T, h *groups.Host) {
			edit(t, h, group, func(c *groups.Change) error { return c.Delete(c.LV("v")) })
		}
	}
	vgrename := func(t *testing.T, h *groups.Host) {
		edit(t, h, "vg0", func(c *groups.Change) error { c.Name = "vg1"; return nil })
	}
	vgremove := func(t *testing.T, h *groups.Host) {
		must(t, h.Remove(t.Context(), "vg0", func(*groups.Group) error { return nil }))
	}
	vgcreate := func(name string) step {
		return func(t *testing.T, h *groups.Host) {
			vgremove(t, h)
			must(t, h.Create(t.Context(), name, id(8), 128, h.Search.Named, func(*meta.Group) error { return nil }))
		}
	}
	pvremove := func(t *testing.T, h *groups.Host) {
		vgremove(t, h)
		must(t, h.Unlabel(t.Context(), h.Search.Named[0], false))
	}
	ignore := func(t *testing.T, h *groups.Host) {
		edit(t, h, "vg0", func(c *groups.Change) error { return c.Ignore(c.PVs[0], true) })
	}
	bare := func(t *testing.T, h *groups.Host) { // the first disk has no metadata area
		vgremove(t, h)
		keep := func(*disks.Disk) error { return nil }
		must(t, h.Label(t.Context(), h.Search.Named[0], groups.NewPV{ID: id(0)}, keep))
		must(t, h.Create(t.Context(), "vg0", id(8), 128, h.Search.Named, func(*meta.Group) error { return nil }))
	}
	away := func(which ...int) step {
		return func(t *testing.T, h *groups.Host) {
			for _, i := range which {
				must(t, os.Truncate(h.Search.Named[i], 0))
			}
		}
	}
	for name, c := range map[string]struct {
		before, after []step // steps before and after the volume is opened
		taken         bool
	}{
		"vgremove":                     {nil, []step{vgremove}, true},
		"pvremove":                     {nil, []step{pvremove}, true},
		"another group":                {nil, []step{vgcreate("vg1")}, true},
		"another group of the name":    {nil, []step{vgcreate("vg0")}, true},
		"vgrename":                     {nil, []step{vgrename}, false},
		"lvremove after vgrename":      {nil, []step{vgrename, lvremove("vg1")}, true},
		"an ignored area":              {[]step{ignore}, []step{lvremove("vg0")}, true},
		"an area is ignored meanwhile": {nil, []step{ignore, lvremove("vg0")}, true},
		"no area":                      {[]step{bare}, []step{lvremove("vg0")}, true},
		"its disk is away":             {nil, []step{away(0)}, false},
		"all disks are away":           {nil, []step{away(0, 1, 2)}, false},
		"all areas are away":           {[]step{bare}, []step{away(1, 2)}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := host(t)
			for _, do := range c.before {
				do(t, h)
			}
			volume(t, h, "v", meta.Request{Extents: 4}) // on the first disk
			open := []*Device{opened(t, h, "v")}
			var w Watch
			w.Look(t.Context(), open)
			for _, do := range c.after {
				do(t, h)
				w.Look(t.Context(), open)
			}
			if err := open[0].Taken(); (err != nil) != c.taken {
				t.Errorf("taken: %v", err)
			}
		})
	}
}
