package storage

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

var snapshotTime = time.Date(2026, time.May, 1, 0, 0, 0, 0, time.UTC)

func snapshotNamed(name string, volumes ...string) SnapshotCreate {
	return SnapshotCreate{Request: "r-" + name, Volumes: append([]string{volID}, volumes...), Name: name, Purpose: ForUser,
		Now: snapshotTime}
}

// finishSnapshot reports the newest snapshot as taken on the nodes, and returns its ID.
func (l *lab) finishSnapshot(nodes ...string) uint64 {
	id := l.vol().LastSnapshot
	l.must(SnapshotTaken{UUID: volID, ID: id, Cuts: map[string]SnapshotCut{volID: {Nodes: nodes, Size: 1 << 20}}})
	return id
}

func (l *lab) snapshotOn(name string, nodes ...string) uint64 {
	l.must(snapshotNamed(name))
	return l.finishSnapshot(nodes...)
}

func (l *lab) failsWith(want error, c fsm.Command) {
	l.t.Helper()
	if err := l.do(c); !errors.Is(err, want) {
		l.t.Errorf("%+v: got %v, want %v", c, err, want)
	}
}

// sibling adds a second volume, whose UUID is its name.
func (l *lab) sibling(name string) *Volume {
	v := l.vol().Clone()
	v.Name, v.Config.UUID, v.Snapshots = name, name, nil
	l.s.Volumes[name] = &v
	return &v
}

func TestRemovedSnapshotStaysUntilEveryReplicaHasDeletedIt(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	id := l.snapshotOn("a", "n2", "n1")
	shared := l.Shared()
	l.must(SnapshotRemove{UUID: volID, ID: id})
	if again := l.snapshotOn("a", "n1"); again <= id {
		t.Errorf("the ID %d follows %d", again, id)
	}
	for _, node := range []string{"n1", "n2"} {
		if s := l.vol().Snapshot(id); s == nil || l.s.Pins().Keeps(l.vol(), s) {
			t.Fatalf("before %s has reported: %+v", node, s)
		}
		l.must(SnapshotCopies{UUID: volID, Node: node, Gone: map[uint64]string{id: "removed"}})
	}
	if s := l.vol().Snapshot(id); s != nil {
		t.Errorf("the record stays: %+v", s)
	}
	if s := shared.Volumes[volID].Snapshot(id); s.Removed || !slices.Equal(s.Nodes, []string{"n1", "n2"}) {
		t.Errorf("a record that a reader shares was modified: %+v", s)
	}
}

func TestSnapshotCreationIsSerializedAndLimited(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	l := newLab(t)
	l.must(snapshotNamed("a"))
	l.must(snapshotNamed("a"))
	l.failsWith(fsm.ErrConflict, snapshotNamed("b"))
	id := l.finishSnapshot("n1")
	l.must(SnapshotTaken{UUID: volID, ID: id, Error: "a late timeout"})
	if len(l.vol().Snapshots) != 1 || !l.vol().Snapshot(id).Usable() {
		t.Fatalf("%+v", l.vol().Snapshots)
	}
	other := snapshotNamed("a")
	other.Request = "other"
	l.failsWith(fsm.ErrExists, other)
	for i := 1; i < MaxSnapshots; i++ {
		l.snapshotOn(fmt.Sprint("s", i), "n1")
	}
	l.failsWith(fsm.ErrRefused, snapshotNamed("b"))
}

func TestGroupSnapshotExistsOnAllVolumesOrNone(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.failsWith(fsm.ErrNotFound, snapshotNamed("a", "v2"))
	l.sibling("v2")
	l.must(snapshotNamed("a", "v2"))
	id := l.finishSnapshot("n1") // no replica of v2 has it
	for _, v := range l.s.Volumes {
		if s := v.Snapshot(id); s.State != SnapshotFailed || s.Nodes != nil {
			t.Errorf("%s: %+v", v.Name, s)
		}
	}
}

func TestOriginPinsItsSnapshot(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	id := l.snapshotOn("a", "n1")
	l.sibling("clone").Origin = &Origin{Volume: volID, Snapshot: id}
	l.failsWith(fsm.ErrRefused, SnapshotRemove{UUID: volID, ID: id, Why: "quota"})
	l.failsWith(fsm.ErrRefused, VolumeRemove{UUID: volID})
	l.must(SnapshotRemove{UUID: volID, ID: id})
	if !l.s.Pins().Keeps(l.vol(), l.vol().Snapshot(id)) {
		t.Error("the replicas would delete the origin of a clone")
	}
}

func TestMissingSnapshotsAreCopiedNewestFirst(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	a, b := l.snapshotOn("a", "n1"), l.snapshotOn("b", "n1")
	if take, _ := l.vol().NeedsSyncSnapshot(nil); !take {
		t.Fatal("n2 has no base, but no snapshot is requested")
	}
	for _, step := range [][2]uint64{{b, l.snapshotOn("c", "n1", "n2")}, {a, b}} {
		missing, base := l.vol().MissingSnapshot("n2", nil, nil)
		if take, keep := l.vol().NeedsSyncSnapshot(nil); missing.ID != step[0] || base.ID != step[1] || take ||
			!slices.Equal(keep, step[1:]) {
			t.Fatalf("copy %s from base %s; take %v, keep %v", missing.Name, base.Name, take, keep)
		}
		l.must(SnapshotCopies{UUID: volID, Node: "n2", Held: step[:1]})
	}
	if take, keep := l.vol().NeedsSyncSnapshot(nil); take || keep != nil {
		t.Errorf("nothing is missing: take %v, keep %v", take, keep)
	}
}

func TestFoundSnapshotGetsAFreeName(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	id := l.snapshotOn("a", "n1")
	l.must(SnapshotCopies{UUID: volID, Node: "n2", Found: []Snapshot{{ID: 0x1f, Name: "a"}}})
	if list := l.vol().Snapshots; list[0].Name != "a-1f" || !list[0].Usable() || !list[0].On("n2") || list[1].ID != id {
		t.Errorf("%+v", list)
	}
}

func TestRollbackWithholdsTheVolumeUntilItIsComplete(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	to := l.snapshotOn("a", "n1")
	start := func(name string) uint64 {
		l.must(RollbackStart{Request: name, UUID: volID, To: to, UndoName: name, Now: snapshotTime})
		return l.vol().Rollback.Undo
	}
	expect := func(withheld bool, when string) {
		t.Helper()
		if l.vol().Withheld() != withheld {
			t.Fatalf("%s: %+v", when, l.vol().Rollback)
		}
	}
	l.must(SnapshotTaken{UUID: volID, ID: start("u1"), Error: "no space"})
	expect(false, "nothing was written before the undo snapshot failed")

	first := start("u2")
	l.finishSnapshot("n1")
	l.failsWith(fsm.ErrRefused, SnapshotRemove{UUID: volID, ID: to})
	l.failsWith(fsm.ErrRefused, snapshotNamed("b"))
	second := start("u3")
	l.must(SnapshotTaken{UUID: volID, ID: second, Error: "no space"})
	l.must(RollbackEnd{UUID: volID, Undo: first, Node: "n1", Lineage: "l1"})
	l.failsWith(fsm.ErrConflict, RollbackEnd{UUID: volID, Undo: second, Node: "n2", Lineage: "l1"})
	l.failsWith(fsm.ErrConflict, RollbackEnd{UUID: volID, Undo: second, Node: "n1", Lineage: "l0"})
	expect(true, "the second rollback has not finished")
	l.must(RollbackEnd{UUID: volID, Undo: second, Node: "n1", Lineage: "l1"})
	expect(false, "the primary has finished")

	start("u4")
	l.Resume()
	if v := l.vol(); !v.Rollback.Paused || v.CreatingSnapshot() != nil {
		t.Errorf("a restored state would repeat the rollback: %+v", v)
	}
}
