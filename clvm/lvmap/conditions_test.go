package lvmap

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// snapshot makes the volume cow a snapshot of origin, as lvconvert does.
func snapshot(c *groups.Change, origin, cow string) error {
	link, err := meta.Parse(fmt.Sprintf(`g { id = %q logical_volumes { snapshot0 { id = %q status = ["READ"] segment_count = 1
		segment1 { start_extent = 0 extent_count = 4 type = "snapshot" origin = %q cow_store = %q } } } }`, id(1), id(55), origin, cow))
	if err == nil {
		c.LVs = append(c.LVs, link.LVs[0])
	}
	return err
}

// A condition that prevents opening a volume also stops it once it is open.
func TestConditionsAreCheckedAgain(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*groups.Change) error{
		"origin":    func(c *groups.Change) error { return snapshot(c, "v", "other") },
		"snapshot":  func(c *groups.Change) error { return snapshot(c, "other", "v") },
		"hidden":    func(c *groups.Change) error { c.LV("v").Status = []string{meta.Read, meta.Write}; return nil },
		"shared":    func(c *groups.Change) error { c.LockType = "dlm"; return nil },
		"exported":  func(c *groups.Change) error { c.Export(true); return nil },
		"system ID": func(c *groups.Change) error { c.SystemID = "beta"; return nil },
		"read-only": func(c *groups.Change) error { c.LV("v").ReadOnly(); return nil },
	} {
		h := host(t)
		volume(t, h, "v", meta.Request{Extents: 4})
		volume(t, h, "other", meta.Request{Extents: 4})
		d := opened(t, h, "v")
		edit(t, h, "vg0", change)
		new(Watch).Look(t.Context(), []*Device{d})
		if err := d.WriteAt(t.Context(), make([]byte, 512), 0, 0); !errors.Is(err, ErrTaken) {
			t.Errorf("%s: a write returns %v", name, err)
		}
		if err := d.Close(); err != nil && !errors.Is(err, ErrTaken) {
			t.Fatal(err)
		}
		if again, err := Open(t.Context(), h, "vg0", "v", 512); err == nil {
			if !again.Info().Caps.ReadOnly {
				t.Errorf("%s: the volume is opened again", name)
			}
			_ = again.Close()
		}
	}
}

// lvm2's vgcfgrestore can lower the sequence number.
func TestALowerSequenceNumberCounts(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	d.mu.seqno += 10
	edit(t, h, "vg0", func(c *groups.Change) error { return c.Delete(c.LV("v")) })
	if new(Watch).Look(t.Context(), []*Device{d}); !errors.Is(d.Taken(), ErrTaken) {
		t.Error("the volume is still served")
	}
}

// A volume may have the name by which segments refer to a physical volume.
func TestAVolumeCalledPV0(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "pv0", meta.Request{Extents: 4})
	volume(t, h, "other", meta.Request{Extents: 4})
	d := opened(t, h, "pv0")
	if err := d.DisableAutoactivation(t.Context()); err != nil {
		t.Fatal(err)
	}
	edit(t, h, "vg0", func(c *groups.Change) error {
		if !c.LV("pv0").Is(meta.NoAutoActivate) || c.LV("other").Is(meta.NoAutoActivate) {
			t.Error("autoactivation is not off for exactly the open volume")
		}
		return nil
	})
	if new(Watch).Look(t.Context(), []*Device{d}); d.Taken() != nil {
		t.Error(d.Taken())
	}
}

// A chunk that is longer than its stripe would reach into the next volume.
func TestOversizedChunksAreNotServed(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", striped(2, 2))
	edit(t, h, "vg0", func(c *groups.Change) error { c.LV("v").Segments[0].StripeSize = 256; return nil })
	if _, err := Open(t.Context(), h, "vg0", "v", 512); err == nil || !strings.Contains(err.Error(), "stripe size") {
		t.Errorf("got %v", err)
	}
}

func TestOnlySustainedDeviceUseStopsVolume(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	for i, open := range []int{0, 1, 0, 1, 1} {
		d.stopIfUsed(map[string]string{groups.MapperID(d.vg, d.lv): "dm-0"}, func(string) (int, error) { return open, nil })
		if stopped := errors.Is(d.Taken(), ErrActive); stopped != (i == 4) {
			t.Errorf("check %d: %v", i, d.Taken())
		}
	}
}

// lvm2's pvremove -ff erases only the label of a disk, so the metadata on that disk never changes
// again.
func TestAnyDiskReportsAChange(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4, On: []meta.Run{{Start: 1, Extents: 4}}}) // on the second disk
	open := []*Device{opened(t, h, "v")}
	var w Watch
	w.Look(t.Context(), open)
	if _, err := h.ImportClone(t.Context(), groups.CloneRequest{Devices: h.Search.Named, NewID: groups.NewID}); err == nil {
		t.Error("the disks of the open volume were imported as a clone")
	}
	other := *h
	other.Search = &disks.Search{Named: h.Search.Named[1:]}
	if err := other.Edit(t.Context(), "vg0", groups.What{Missing: true},
		func(c *groups.Change) error { return c.Delete(c.LV("v")) }); err != nil {
		t.Fatal(err)
	}
	if w.Look(t.Context(), open); !errors.Is(open[0].Taken(), ErrTaken) {
		t.Error("the volume is still served")
	}
}

// vgchange -u, vgmerge and vgsplit give an open volume a new group UUID, which device-mapper then
// uses.
func TestMountAfterANewGroupUUID(t *testing.T) {
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	now := groups.NewID()
	edit(t, h, "vg0", func(c *groups.Change) error { c.ID = now; return nil })
	new(Watch).Look(t.Context(), []*Device{d})
	if err := errors.Join(d.Taken(), d.DisableAutoactivation(t.Context())); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		d.stopIfUsed(map[string]string{groups.MapperID(now, d.lv): "dm-0"}, func(string) (int, error) { return 1, nil })
	}
	if !errors.Is(d.Taken(), ErrActive) {
		t.Errorf("the volume is mounted through device-mapper, and Taken returns %v", d.Taken())
	}
}

// The watch notices a removed volume even if the search fails or no longer finds the disks.
func TestWatchWithoutASearch(t *testing.T) {
	for _, mayLack := range []bool{false, true} {
		h := host(t)
		volume(t, h, "v", meta.Request{Extents: 4})
		d := opened(t, h, "v")
		edit(t, h, "vg0", func(c *groups.Change) error { c.LVs = nil; return nil })
		h.Search.Named, h.Search.MayLack = []string{filepath.Join(t.TempDir(), "absent")}, mayLack
		if new(Watch).Look(t.Context(), []*Device{d}); !errors.Is(d.Taken(), ErrTaken) {
			t.Errorf("MayLack %v: Taken returns %v", mayLack, d.Taken())
		}
	}
}

// A group may get this host's system ID while one of its volumes is open.
func TestTheHostGetsASystemID(t *testing.T) {
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	later := *h
	later.SystemID = "n1"
	d.reload = func() (*groups.Host, error) { return &later, nil }
	edit(t, &later, "vg0", func(c *groups.Change) error { c.SystemID = "n1"; return nil })
	if new(Watch).Look(t.Context(), []*Device{d}); d.Taken() != nil {
		t.Error(d.Taken())
	}
}

// A volume that moves to the same offset on another disk has lost its extents, even if the old disk
// leaves the group.
func TestMovedToTheSameOffset(t *testing.T) {
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d := opened(t, h, "v")
	edit(t, h, "vg0", func(c *groups.Change) error {
		g := c.Group.Group
		at := &g.LV("v").Segments[0].Stripes[0]
		g.PVs = slices.DeleteFunc(g.PVs, func(p *meta.PV) bool { return p == g.PV(at.On) })
		at.On = g.PVs[0].Key
		return nil
	})
	if new(Watch).Look(t.Context(), []*Device{d}); !errors.Is(d.Taken(), ErrTaken) {
		t.Errorf("Taken returns %v", d.Taken())
	}
}

// A volume that was stopped because of a mount is reopened only if it has kept its extents in the
// meantime.
func TestReopenOnlyWithTheSameExtents(t *testing.T) {
	for _, first := range []uint64{0, 20} {
		h := host(t)
		volume(t, h, "v", meta.Request{Extents: 4})
		d, w := opened(t, h, "v"), new(Watch)
		for range 2 {
			d.stopIfUsed(map[string]string{groups.MapperID(d.vg, d.lv): "dm-0"}, func(string) (int, error) { return 1, nil })
		}
		if w.Look(t.Context(), []*Device{d}); d.Reopenable() {
			t.Error("the volume is still mounted, but reopenable")
		}
		edit(t, h, "vg0", func(c *groups.Change) error { c.LV("v").Segments[0].Stripes[0].Extent = first; return nil })
		d.stopIfUsed(nil, nil)
		if w.Look(t.Context(), []*Device{d}); d.Reopenable() != (first == 0) {
			t.Errorf("first extent %d: Reopenable is %v, Taken is %v", first, d.Reopenable(), d.Taken())
		}
	}
}
