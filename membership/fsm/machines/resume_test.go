package machines_test

import (
	"bytes"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// TestResume checks that a saved state that starts a new Raft log keeps the volume definitions,
// distrusts its information about their replicas, and causes nothing to be erased.
func TestResume(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.reports("n1", machines.Format)
	must[uint32](l, settings.Activate{Format: machines.Format})
	must[settings.Value](l, settings.Set{Key: "quorum.arbiter", Value: "{}"})
	one, two := newVolume(t, "one", 1, "n1"), newVolume(t, "two", 2, "n1")
	for _, v := range []storage.NewVolume{one, two} {
		must[storage.Volume](l, storage.VolumeCreate{Request: v.Name, Volume: v})
		must[storage.Volume](l, storage.VolumeReady{UUID: v.Config.UUID, Node: "n1", Epoch: 1})
	}
	must[storage.Volume](l, storage.VolumeRemove{UUID: two.Config.UUID})
	must[storage.Gone](l, storage.VolumeRemoved{UUID: two.Config.UUID, Epoch: 1})
	id := one.Config.UUID

	saved, err := l.c.Encode()
	if err != nil {
		t.Fatal(err)
	}
	c := empty(t)
	if err := c.Restore(io.NopCloser(bytes.NewReader(saved))); err != nil {
		t.Fatal(err)
	}
	c.Resume()
	again, err := c.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Restore(io.NopCloser(bytes.NewReader(again))); err != nil {
		t.Fatal(err)
	}

	c.Read(func(v machines.View) {
		s := v.Storage.State()
		x := s.Volumes[id]
		if x == nil || x.Identity.NAA != one.Identity.NAA || x.Config.Epoch <= 1<<20 || !x.Unproven() ||
			!slices.Equal(slices.Collect(maps.Keys(x.Ages)), []string{"n1"}) || !core.IsUnproven(x.Ages["n1"]) {
			t.Errorf("%+v", x)
		}
		if len(s.Gone) != 0 {
			t.Errorf("is to be erased, also if it was made again since: %+v", s.Gone)
		}
		if a, ok := v.Settings.Get("quorum.arbiter"); ok {
			t.Errorf("the arbiter of before: %+v", a)
		}
	})

	// Only the choice of a replica lets the volume be served. A resize request, for example, does
	// not.
	r := log{t: t, c: c, n: c.Index()}
	if v := must[storage.Volume](&r, storage.VolumeResize{UUID: id, Size: 2 * one.Config.Size}); !v.Unproven() {
		t.Errorf("after a change of its size: %+v", v)
	}
	now, _ := volumeOf(c, id)
	if v := must[storage.Volume](&r, storage.VolumeForce{Request: "f", UUID: id, Epoch: now.Config.Epoch, Node: "n1",
		Lineage: "m", Operator: "o", Reason: "r", Now: epochStart}); v.Unproven() || v.Config.Want != 2*one.Config.Size {
		t.Errorf("after the choice: %+v", v)
	}
}

func volumeOf(c *machines.Cluster, id string) (v storage.Volume, ok bool) {
	c.Read(func(w machines.View) { v, ok = w.Storage.Volume(id) })
	return v, ok
}

// A forced quorum raises the epoch of every volume.
func TestRollBackOfVolumes(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	v := newVolume(t, "one", 1, "n1")
	must[storage.Volume](l, storage.VolumeCreate{Request: "v", Volume: v})
	before := must[storage.Volume](l, storage.VolumeReady{UUID: v.Config.UUID, Node: "n1", Epoch: 1})
	now := time.Date(2027, time.March, 1, 0, 0, 0, 0, time.UTC)
	if err := l.c.RollBack(machines.Rollback{Now: now}, 0); err != nil {
		t.Fatal(err)
	}
	after, _ := volumeOf(l.c, v.Config.UUID)
	if after.Config.Epoch != fsm.Raise(before.Config.Epoch, now) || after.Unproven() ||
		after.Config.Lineage != before.Config.Lineage {
		t.Errorf("a volume with one replica was %+v and is %+v", before.Config, after.Config)
	}
	if l.c.Index() != fsm.Raise(l.n, now) {
		t.Errorf("the log continues at index %d", l.c.Index())
	}
}
