package lvmap

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

func TestMain(m *testing.M) {
	if err := flag.Set("rapid.checks", "10"); err != nil {
		panic(err)
	}
	goleak.VerifyTestMain(m)
}

// host returns a host with a group vg0 on three files, with extents of 64 KiB.
func host(tb rapid.TB) *groups.Host {
	tb.Helper()
	dir, err := os.MkdirTemp("", "lvmap")
	if err != nil {
		tb.Fatal(err)
	}
	if t, ok := tb.(interface{ Cleanup(func()) }); ok {
		t.Cleanup(func() { os.RemoveAll(dir) })
	}
	h := &groups.Host{Locker: locks.Files{Dir: filepath.Join(dir, "lock")}, Search: &disks.Search{},
		Origin: func() meta.Origin { return meta.Origin{} }}
	for i := range 3 {
		p := filepath.Join(dir, fmt.Sprintf("disk%d", i))
		if err := errors.Join(os.WriteFile(p, nil, 0o600), os.Truncate(p, 4<<20)); err != nil {
			tb.Fatal(err)
		}
		h.Search.Named = append(h.Search.Named, p)
	}
	ctx := context.Background()
	for i, p := range h.Search.Named {
		n := groups.NewPV{ID: ondisk.ID(fmt.Sprintf("%032d", i)), Areas: 1}
		if err := h.Label(ctx, p, n, func(*disks.Disk) error { return nil }); err != nil {
			tb.Fatal(err)
		}
	}
	if err := h.Create(ctx, "vg0", ondisk.ID(fmt.Sprintf("%032d", 9)), 128, h.Search.Named,
		func(*meta.Group) error { return nil }); err != nil {
		tb.Fatal(err)
	}
	return h
}

// volume creates a volume from several allocations.
func volume(tb rapid.TB, h *groups.Host, name string, pieces ...meta.Request) {
	tb.Helper()
	err := h.Edit(context.Background(), "vg0", groups.What{}, func(c *groups.Change) error {
		for i, q := range pieces {
			if len(q.On) > 0 {
				q.On[0].PV = c.Group.Group.PVs[q.On[0].Start%3]
				q.On[0].Start /= 3
			}
			v := c.LV(name)
			if i == 0 {
				v = &meta.LV{Name: name, ID: ondisk.ID(fmt.Sprintf("%032d", 100+len(c.LVs)))}
				if err := c.Group.Group.Create(v, q); err != nil {
					return err
				}
			} else if err := c.Extend(v, q); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		tb.Fatal(err)
	}
}

func striped(extents uint64, n int) meta.Request {
	return meta.Request{Extents: extents, Stripes: n, StripeSize: 16}
}

func TestConformance(t *testing.T) {
	t.Parallel()
	for name, q := range map[string][]meta.Request{"linear": {{Extents: 8}}, "striped": {striped(9, 3)},
		"both": {striped(4, 2), {Extents: 3, Stripes: 1}, striped(6, 3)}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts := map[block.Device]*groups.Host{}
			blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
				h := host(tb)
				volume(tb, h, "v", q...)
				d, err := Open(context.Background(), h, "vg0", "v", 512)
				if err != nil {
					tb.Fatal(err)
				}
				hosts[d] = h
				return d
			}, Reopen: func(tb rapid.TB, d block.Device) block.Device {
				again, err := Open(context.Background(), hosts[d], "vg0", "v", 512)
				if err != nil {
					tb.Fatal(err)
				}
				return again
			}})
		})
	}
}

// Each block is stored where device-mapper's linear and striped targets put it. Chunks of the
// stripe size rotate across the stripes.
func TestPlaces(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", striped(4, 2), meta.Request{Extents: 2, Stripes: 1}, striped(6, 3))
	d, err := Open(t.Context(), h, "vg0", "v", 512)
	if err != nil {
		t.Fatal(err)
	}
	want := make([]byte, d.Info().Size)
	r := rand.NewChaCha8([32]byte{1})
	if _, err := r.Read(want); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.WriteAt(t.Context(), want, 0, 0), d.Close()); err != nil {
		t.Fatal(err)
	}

	inv := groups.Scan([]disks.Found{{Path: h.Search.Named[0]}, {Path: h.Search.Named[1]}, {Path: h.Search.Named[2]}},
		true)
	defer inv.Close()
	g := inv.Groups[0]
	var got []byte
	for _, s := range g.LV("v").Segments {
		lanes := make([][]byte, len(s.Stripes))
		for i, a := range s.Stripes {
			raw, err := os.ReadFile(g.Device(g.PV(a.On)))
			if err != nil {
				t.Fatal(err)
			}
			lanes[i] = raw[1<<20+a.Extent*65536:][:s.Extents/uint64(len(s.Stripes))*65536]
		}
		for len(lanes[0]) > 0 {
			for i := range lanes {
				n := len(lanes[i])
				if len(lanes) > 1 {
					n = 8192
				}
				got = append(got, lanes[i][:n]...)
				lanes[i] = lanes[i][n:]
			}
		}
	}
	if !bytes.Equal(got, want) {
		t.Error("the bytes lie elsewhere")
	}
}

// A volume of a shared group needs cluster locks, so it cannot be opened with local locks alone.
func TestSharedGroup(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	if err := h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
		c.LockType = "dlm"
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	_, err := Open(t.Context(), h, "vg0", "v", 512)
	if !errors.Is(err, groups.ErrShared) {
		t.Error(err)
	}
	if _, err := Open(t.Context(), h, "vg0", "typo", 512); !errors.Is(err, groups.ErrNotFound) {
		t.Errorf("a name that is not there: %v", err)
	}
}

// A volume that is requested by UUID is opened only if the UUID matches and its group is still
// shared, so that other hosts see its lock.
func TestOpenVerifiesVolumeUUID(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	id := ""
	share := func(c *groups.Change) error {
		id, c.LockType = c.LV("v").ID.String(), "dlm"
		return nil
	}
	_, err := open(t.Context(), h, "vg0", "v", Here{ID: "other"}, 512)
	if err == nil || !strings.Contains(err.Error(), "no longer shared") {
		t.Error(err)
	}
	if err := h.Edit(t.Context(), "vg0", groups.What{}, share); err != nil {
		t.Fatal(err)
	}
	r := *h
	r.Locker = reader{h.Locker}
	if _, err := open(t.Context(), &r, "vg0", "v", Here{ID: "other"}, 512); err == nil ||
		!strings.Contains(err.Error(), "has the UUID "+id) {
		t.Error(err)
	}
	d, err := open(t.Context(), &r, "vg0", "v", Here{ID: id}, 512)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

// A volume can be open only once, cannot be removed while it is open, and can be resized after it
// was extended.
func TestOpenOnce(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	d, err := Open(t.Context(), h, "vg0", "v", 512)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), h, "vg0", "v", 512); !errors.Is(err, locks.ErrHeld) {
		t.Error("opened twice:", err)
	}
	err = h.Edit(t.Context(), "vg0", groups.What{},
		func(c *groups.Change) error { return h.Unused(t.Context(), c.Group, c.LV("v")) })
	if !errors.Is(err, locks.ErrHeld) {
		t.Error("it is in use:", err)
	}
	err = h.Edit(t.Context(), "vg0", groups.What{},
		func(c *groups.Change) error { return c.Extend(c.LV("v"), meta.Request{Extents: 60}) })
	if err != nil {
		t.Fatal(err)
	}
	seen, err := Look(t.Context(), h, "vg0", "v")
	size := seen.Size
	if err != nil || size != 64*65536 || seen.Shared != "" {
		t.Error(seen, err)
	}
	if err := d.Resize(size + 512); err == nil {
		t.Error("grew further than the volume")
	}
	if err := d.Resize(size); err != nil || d.Info().Size != size {
		t.Error(err, d.Info().Size)
	}
	p := bytes.Repeat([]byte{7}, 512)
	got := make([]byte, 512)
	if err := errors.Join(d.WriteAt(t.Context(), p, size-512, block.FUA),
		d.ReadAt(t.Context(), got, size-512)); err != nil || !bytes.Equal(got, p) {
		t.Error("the new end:", err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	for name, want := range map[string]string{"vg0/none": "logical volume", "none/v": groups.EnvDevices} {
		vg, lv := filepath.Split(name)
		_, err := Open(t.Context(), h, vg[:len(vg)-1], lv, 512)
		if !errors.Is(err, groups.ErrNotFound) || !strings.Contains(err.Error(), want) {
			t.Error(name, err)
		}
	}
}

// Watch detects from the disks alone that another process has extended an open volume.
func TestWatch(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	volume(t, h, "w", meta.Request{Extents: 4})
	var open []*Device
	for _, name := range []string{"v", "w"} {
		d, err := Open(t.Context(), h, "vg0", name, 512)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		open = append(open, d)
	}
	var w Watch
	has := func(v, x int64) {
		t.Helper()
		w.Look(t.Context(), open)
		if open[0].Has() != v*65536 || open[1].Has() != x*65536 || open[0].Info().Size != 4*65536 {
			t.Errorf("they have %d and %d bytes, and the first serves %d", open[0].Has(), open[1].Has(), open[0].Info().Size)
		}
	}
	extend := func(name string, n uint64) {
		t.Helper()
		if err := h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
			return c.Extend(c.LV(name), meta.Request{Extents: n})
		}); err != nil {
			t.Fatal(err)
		}
	}
	has(4, 4)
	extend("v", 2)
	has(6, 4)
	extend("w", 1)
	extend("v", 1)
	has(7, 5)

	// While the group is unchanged, only its headers are read.
	find := h.Search.Named
	h.Search.Named = []string{filepath.Join(t.TempDir(), "none")}
	has(7, 5)
	if len(w.seen) != len(open) {
		t.Errorf("it forgets what it has seen: %v", w.seen)
	}
	h.Search.Named = find
}

// lvm2 cannot see that a volume of a local group is open. The extents that it takes away may belong
// to another volume by the next write, so all further I/O must fail.
func TestVolumeRemovedWhileOpen(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(c *groups.Change, v *meta.LV) error
		taken  bool
	}{
		"extended": {func(c *groups.Change, v *meta.LV) error { return c.Extend(v, meta.Request{Extents: 3}) }, false},
		"renamed": {func(_ *groups.Change, v *meta.LV) error {
			v.Name = "w"
			return nil
		}, false},
		"reduced": {func(c *groups.Change, v *meta.LV) error { return c.Group.Group.Reduce(v, 7) }, true},
		"removed": {func(c *groups.Change, v *meta.LV) error {
			c.LVs = slices.DeleteFunc(c.LVs, func(x *meta.LV) bool { return x == v })
			return nil
		}, true},
		"moved": {func(c *groups.Change, v *meta.LV) error {
			a := v.Segments[1].Stripes[0]
			on := c.Group.Group.PV(a.On)
			_, err := c.Group.Group.Move(v, []meta.Run{{PV: on, Start: a.Extent, Extents: 1}}, 1, meta.Request{})
			return err
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := host(t)
			volume(t, h, "v", striped(6, 3), meta.Request{Extents: 2, Stripes: 1})
			d, err := Open(t.Context(), h, "vg0", "v", 512)
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()
			var w Watch
			w.Look(t.Context(), []*Device{d})
			if err := h.Edit(t.Context(), "vg0", groups.What{},
				func(g *groups.Change) error { return c.change(g, g.LV("v")) }); err != nil {
				t.Fatal(err)
			}
			w.Look(t.Context(), []*Device{d})
			p := make([]byte, 512)
			for what, err := range map[string]error{"write": d.WriteAt(t.Context(), p, 0, 0),
				"read": d.ReadAt(t.Context(), p, 0), "status": block.Failed(d)} {
				if (err != nil) != c.taken {
					t.Errorf("%s: %v", what, err)
				}
			}
		})
	}
}

// stale is a Locker whose locks report a newer metadata version than the disks show.
type stale struct {
	locks.Locker
	version uint64
}

type staleLock struct {
	locks.Lock
	version uint64
}

func (l staleLock) Version() uint64 { return l.version }

func (s *stale) Cluster() bool { return true }

func (s *stale) Lock(ctx context.Context, r locks.Resource, m locks.Mode) (locks.Lock, error) {
	l, err := s.Locker.Lock(ctx, r, m)
	return staleLock{l, s.version}, err
}

// With an outdated mapping, a volume would overwrite extents that now belong to another volume.
func TestStaleMetadataIsRefused(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", meta.Request{Extents: 4})
	s := &stale{Locker: h.Locker}
	h.Locker = s
	d, err := Open(t.Context(), h, "vg0", "v", 512)
	if err != nil {
		t.Fatal(err)
	}
	s.version = 99
	if err := d.Resize(d.Info().Size); err != nil { // a failed lvm2 command leaves such a version
		t.Errorf("all disks are present: %v", err)
	}
	h.Search.Named = h.Search.Named[:2]
	if err := d.Resize(d.Info().Size); err == nil || !strings.Contains(err.Error(), "another host has written version 99") {
		t.Errorf("grown by an old map: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	if _, err := Open(t.Context(), h, "vg0", "v", 512); err == nil ||
		!strings.Contains(err.Error(), "another host has written version 99") {
		t.Errorf("opened by an old map: %v", err)
	}
}

// Look reports a missing disk that would prevent this host from serving the volume.
func TestFindsItsDisks(t *testing.T) {
	t.Parallel()
	h := host(t)
	volume(t, h, "v", striped(6, 3))
	if s, err := Look(t.Context(), h, "vg0", "v"); err != nil || s.Lacks != nil {
		t.Fatal(s, err)
	}
	h.Search.Named = h.Search.Named[:2]
	if s, err := Look(t.Context(), h, "vg0", "v"); err != nil || !errors.Is(s.Lacks, groups.ErrMissing) {
		t.Errorf("a disk is missing: %+v, %v", s, err)
	}
}
