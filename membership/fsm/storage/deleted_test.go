package storage

import (
	"bytes"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

var deletedAt = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

func (l *lab) must(cs ...fsm.Command) {
	l.t.Helper()
	for _, c := range cs {
		if err := l.do(c); err != nil {
			l.t.Fatalf("%T: %v", c, err)
		}
	}
}

// deleted deletes the volume with a retention of one day.
func (l *lab) deleted() *Volume {
	l.t.Helper()
	l.must(VolumeRemove{UUID: volID, Keep: &Keep{At: deletedAt, Until: deletedAt.Add(24 * time.Hour)}},
		VolumeRemoved{UUID: volID, Epoch: l.vol().Config.Epoch})
	v := l.s.Deleted[volID]
	if v == nil || l.vol() != nil || len(l.s.Gone) != 0 || v.Kept.Index != l.index {
		l.t.Fatalf("deleted at %d: %+v, gone %v", l.index, v, l.s.Gone)
	}
	return v
}

// TestUndelete checks that a volume returns unchanged, in a new epoch that has no active primary
// process yet.
func TestUndelete(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	before := l.vol().Clone()
	l.must(VolumeRemove{UUID: volID, Keep: &Keep{At: deletedAt, Until: deletedAt.Add(time.Hour)}})
	removed := VolumeRemoved{UUID: volID, Epoch: 5}
	l.must(removed, removed) // the primary may report it twice
	if l.s.Deleted[volID].State != Deleted || !l.Gone(volID) {
		t.Fatalf("%+v", l.s.Deleted[volID])
	}

	// A snapshot contains the deleted volume. The state sent to workers does not, because an older
	// worker would erase it.
	var b bytes.Buffer
	if err := l.Snapshot(&b); err != nil {
		t.Fatal(err)
	}
	install, err := l.Restore(l.SectionVersion(2), &b)
	if err != nil {
		t.Fatal(err)
	}
	install()
	if rest, vols, err := l.Encode(); err != nil || strings.Contains(string(rest), volID) || len(vols) != 0 {
		t.Errorf("workers are told %s %s: %v", rest, vols, err)
	}

	l.must(VolumeUndelete{Request: "u", UUID: volID, Name: "v1"}, VolumeUndelete{Request: "u", UUID: volID, Name: "v1"})
	want := before.Clone()
	want.Config.Epoch, want.Config.Incarnation, want.Request = 6, "", "u"
	want.Changed, want.LastCAS = l.vol().Changed, l.vol().LastCAS
	if d := cmp.Diff(&want, l.vol()); d != "" || l.vol().LastCAS == before.LastCAS || l.s.Deleted != nil {
		t.Errorf("came back otherwise, deleted are %v:\n%s", l.s.Deleted, d)
	}
	if err := l.do(removed); !errors.Is(err, fsm.ErrConflict) { // late
		t.Errorf("its removal of before: %v", err)
	}

	// A purge that refers to the first deletion must not affect the second.
	first := l.index
	second := l.deleted().Kept.Index
	if err := l.do(VolumePurge{UUID: volID, Index: first}); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("erased for its first deletion: %v", err)
	}
	l.must(VolumePurge{UUID: volID, Index: second}, VolumePurge{UUID: volID, Index: second})
	if g := l.s.Gone[volID]; g == nil || !slices.Equal(g.Members, []string{"n1", "n2", "n3"}) || l.s.Deleted != nil {
		t.Errorf("erased: %+v, deleted are %v", g, l.s.Deleted)
	}
	if err := l.do(VolumeUndelete{Request: "u", UUID: volID, Name: "v1"}); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("an erased one: %v", err)
	}
}

// TestDeletedAtOnce checks that a volume is erased immediately if it is not to be retained or was
// never written.
func TestDeletedAtOnce(t *testing.T) {
	t.Parallel()
	kept := VolumeRemove{UUID: volID, Keep: &Keep{At: deletedAt, Until: deletedAt.Add(time.Hour)}}
	now := VolumeRemove{UUID: volID}
	for name, c := range map[string]struct {
		state VolumeState
		do    []fsm.Command
		kept  bool
	}{
		"kept":                 {Ready, []fsm.Command{kept}, true},
		"at once":              {Ready, []fsm.Command{now}, false},
		"at once after all":    {Ready, []fsm.Command{kept, now}, false},
		"at once stays so":     {Ready, []fsm.Command{now, kept}, false},
		"it was never written": {Creating, []fsm.Command{kept}, false},
	} {
		l := newLab(t)
		l.vol().State = c.state
		l.must(append(c.do, VolumeRemoved{UUID: volID, Epoch: 5})...)
		if (l.s.Deleted[volID] != nil) != c.kept || (l.s.Gone[volID] == nil) != c.kept {
			t.Errorf("%s: deleted %v, gone %v", name, l.s.Deleted, l.s.Gone)
		}
	}
	for _, k := range []Keep{{}, {At: deletedAt}, {Until: deletedAt}, {At: deletedAt, Until: deletedAt}} {
		if err := newLab(t).do(VolumeRemove{UUID: volID, Keep: &k}); err == nil {
			t.Errorf("kept for %+v", k)
		}
	}
}

func anotherVolume(t *testing.T, name string) NewVolume {
	id := uuid.New()
	ident, err := NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return NewVolume{Name: name, Identity: ident, Config: replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512,
		Epoch: 1, Primary: "n1", ISR: []string{"n1"}, Lineage: "l"}}
}

// TestNameOfADeletedVolume checks that the name is free, and that a new volume that takes the name
// keeps it.
func TestNameOfADeletedVolume(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.deleted()
	second := anotherVolume(t, "v1")
	second.Config.UUID = volID
	if err := l.do(VolumeCreate{Request: "r", Volume: second}); !errors.Is(err, fsm.ErrExists) {
		t.Errorf("its uuid is given again: %v", err)
	}
	second = anotherVolume(t, "v1")
	l.must(VolumeCreate{Request: "r", Volume: second})
	if err := l.do(VolumeUndelete{Request: "u", UUID: volID, Name: "v1"}); !errors.Is(err, fsm.ErrExists) ||
		l.s.Deleted[volID] == nil {
		t.Errorf("two of one name: %v", err)
	}
	l.must(VolumeUndelete{Request: "u", UUID: volID, Name: "v2"})
	if l.vol().Name != "v2" || l.s.Volumes[second.Config.UUID].Name != "v1" {
		t.Errorf("%v", l.s.ListVolumes())
	}
}

// TestStoreOfADeletedVolume checks that creating a volume on a user-specified backing store purges
// the deleted volume that used that store.
func TestStoreOfADeletedVolume(t *testing.T) {
	t.Parallel()
	for store, ends := range map[string]bool{"file:/srv/a.img": true, "file:/srv/b.img": false, "": false} {
		l := newLab(t)
		l.vol().Store = "file:/srv/a.img"
		l.deleted()
		v := anotherVolume(t, "v2")
		v.Store = store
		l.must(VolumeCreate{Request: "r", Volume: v})
		if (l.s.Deleted[volID] == nil) != ends {
			t.Errorf("a new one on %q: deleted are %v", store, l.s.Deleted)
		}
	}
}

// TestNodesLeaveDeletedVolumes checks that a node that has left the cluster has no replica, even if
// it returns. The state machine never guesses which of the other replicas is authoritative.
func TestNodesLeaveDeletedVolumes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		leave   string
		isr     []string
		primary string
		err     error
	}{
		{"n3", []string{"n1", "n2"}, "n1", nil},
		{"n1", []string{"n2"}, "n2", nil},
		{"n1 n3", []string{"n2"}, "n2", nil},
		{"n1 n2", []string{"n2"}, "n2", fsm.ErrRefused}, // n3 was out of sync
		{"n1 n2 n3", []string{"n2"}, "n2", fsm.ErrRefused},
		{"n4", []string{"n1", "n2"}, "n1", nil},
	} {
		l := newLab(t)
		index := l.deleted().Kept.Index
		for _, n := range strings.Fields(c.leave) {
			l.index++
			l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: n})
		}
		v := l.s.Deleted[volID]
		if !slices.Equal(v.Config.ISR, c.isr) || v.Config.Primary != c.primary {
			t.Errorf("without %s: %+v", c.leave, v.Config)
		}
		purged := *l.s.Clone().Deleted[volID].gone(1)
		slices.Sort(purged.Members)
		if !slices.Equal(purged.Members, []string{"n1", "n2", "n3"}) {
			t.Errorf("without %s: to be erased by %v", c.leave, purged.Members)
		}
		if err := l.do(VolumeUndelete{Request: "u", UUID: volID, Name: "v1"}); !errors.Is(err, c.err) {
			t.Errorf("without %s: %v", c.leave, err)
		} else if err != nil {
			l.must(VolumePurge{UUID: volID, Index: index})
		}
	}
}

// TestErasedWhileDeleted checks that a removed replica can be erased while the volume is deleted,
// and that its node can get a new replica later.
func TestErasedWhileDeleted(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.must(ReplicaRemove{Request: "r", UUID: volID, Node: "n3"})
	l.deleted()
	l.must(ReplicaErased{UUID: volID, Node: "n3", Epoch: 6}, VolumeUndelete{Request: "u", UUID: volID, Name: "v1"},
		ReplicaAdd{Request: "a", UUID: volID, Node: "n3"})
}

// TestResumeKeepsDeletedVolumes checks that a restore keeps deleted volumes, because a saved state
// may be old and such a volume may have been used again since.
func TestResumeKeepsDeletedVolumes(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.deleted()
	l.Resume()
	if v := l.s.Deleted[volID]; v == nil || !v.Kept.Until.IsZero() || v.State != Deleted || !v.Unproven() {
		t.Fatalf("%+v", v)
	}
	l.must(VolumeUndelete{Request: "u", UUID: volID, Name: "v1"})
	if v := l.vol(); !v.Unproven() || v.State != Ready {
		t.Errorf("it is served without a look at its copies: %+v", v)
	}
}

func TestADeletedVolumeKeepsItsLastInSyncReplica(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	v := l.deleted()
	last := len(v.Config.ISR) - 1
	if last == 0 {
		t.Fatal("the volume needs several in-sync replicas")
	}
	for i, node := range v.Config.ISR {
		if err := l.do(DeletedReplicaRemove{UUID: volID, Index: v.Kept.Index, Node: node}); (err != nil) != (i == last) {
			t.Errorf("erase the replica on %s: %v", node, err)
		}
	}
	l.must(VolumeUndelete{Request: "u", UUID: volID, Name: v.Name})
	if got := l.vol().Config.ISR; !slices.Equal(got, v.Config.ISR[last:]) {
		t.Errorf("the undeleted volume is in sync on %v", got)
	}
}
