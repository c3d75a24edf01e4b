package integrity

import (
	"bytes"
	"errors"
	"testing"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
)

// corrupted returns a device on p whose first unit is corrupt, and the disk that holds its data.
func corrupted(t *testing.T, p pair) (*Device, *fault.Device) {
	t.Helper()
	disk := fault.New(kept{p.data})
	d := open(t, disk, kept{p.side}, -1)
	if err := d.WriteAt(bg, bytes.Repeat([]byte{7}, 4*unit), 0, 0); err != nil {
		t.Fatal(err)
	}
	flip(t, p.data, 0)
	return d, disk
}

func wantDamage(t *testing.T, d *Device, when string) {
	t.Helper()
	if err := d.ReadAt(bg, make([]byte, unit), 0); !errors.Is(err, block.ErrChecksum) {
		t.Errorf("%s, a read of the rotten block returns %v", when, err)
	}
}

func TestAFailedWriteHidesNoDamage(t *testing.T) {
	t.Parallel()
	for name, write := range map[string]func(*Device) error{
		"a write elsewhere":    func(d *Device) error { return d.WriteAt(bg, make([]byte, unit), 2<<20, 0) },
		"a write of the block": func(d *Device) error { return d.WriteAt(bg, make([]byte, unit), 0, 0) },
		"a discard":            func(d *Device) error { return d.Unmap(bg, 0, 2*unit) },
	} {
		p := newPair(t, region)
		d, disk := corrupted(t, p)
		disk.Set(fault.Rule{Ops: fault.Write | fault.Unmap, Err: block.ErrNoSpace})
		if err := write(d); !errors.Is(err, block.ErrNoSpace) {
			t.Fatalf("%s: %v", name, err)
		}
		wantDamage(t, d, "after "+name)
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		d = p.open(t)
		if s := d.Stats(); s.Doubt != 0 || s.BadUnits != 1 {
			t.Errorf("after %s and a restart: %+v", name, s)
		}
		_ = d.Close()
	}
}

func TestKnownDamageSurvivesACrash(t *testing.T) {
	t.Parallel()
	p := newPair(t, region)
	d, _ := corrupted(t, p)
	wantDamage(t, d, "at first")
	d.stop() // the process dies while the region has its intent
	flip(t, p.side, damagedAt/sector)
	d = p.open(t)
	defer d.Close()
	d.resolveDoubts(bg)
	wantDamage(t, d, "after the crash")
	if err := d.WriteAt(bg, make([]byte, 512), 0, 0); !errors.Is(err, block.ErrPartialWrite) {
		t.Errorf("a partial write: %v", err)
	}
}

// A repair must be durable before the block leaves the list. Otherwise a power loss would bring the
// corrupt data back as valid.
func TestARepairSurvivesAPowerLoss(t *testing.T) {
	t.Parallel()
	p := newPair(t, region)
	flip(t, p.data, 0)
	data, side := fault.NewPowerCut(kept{p.data}), fault.NewPowerCut(kept{p.side})
	d := open(t, data, side, -1)
	wantDamage(t, d, "at first")
	want, none := bytes.Repeat([]byte{9}, unit), func(int64, int) int { return 0 }
	if err := errors.Join(d.WriteAt(bg, want, 0, 0), data.Cut(none), side.Cut(none)); err != nil {
		t.Fatal(err)
	}
	_ = d.Close()
	d = p.open(t)
	defer d.Close()
	got := make([]byte, unit)
	if err := d.ReadAt(bg, got, 0); err != nil || !bytes.Equal(got, want) || d.Stats().BadUnits != 0 {
		t.Errorf("byte 0 is %d: %v, %+v", got[0], err, d.Stats())
	}
}

func TestALostBlockIsNoHole(t *testing.T) {
	t.Parallel()
	p := newPair(t, region)
	d := p.open(t)
	defer d.Close()
	if err := errors.Join(d.WriteAt(bg, bytes.Repeat([]byte{7}, unit), 1<<20, 0), p.data.Unmap(bg, 0, region)); err != nil {
		t.Fatal(err)
	}
	es, err := d.Extents(bg, 0, region)
	if err != nil || len(es) != 3 || es[1] != (block.Extent{Off: 1 << 20, Len: unit, Mapped: true}) {
		t.Errorf("%+v: %v", es, err)
	}
}

func TestTheListForgetsNoDamage(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(r *rapid.T) {
		var l damagedList
		damaged := map[int64]bool{}
		for range 3 * maxRuns {
			u := rapid.Int64Range(0, 2000).Draw(r, "unit")
			if rapid.IntRange(0, 5).Draw(r, "step") == 0 {
				l = l.without(u, u+2)
				delete(damaged, u)
				delete(damaged, u+1)
			} else {
				damaged[u] = true
				if !l.contains(u) {
					l = l.with(u)
				}
			}
		}
		stored, _ := decodeDamaged(l.encode())
		for u := range damaged {
			if !stored.contains(u) {
				r.Fatalf("unit %d is missing in %v", u, stored)
			}
		}
	})
}
