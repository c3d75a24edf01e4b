package storage

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func newRevisedLab(t *testing.T) *lab {
	l := newLab(t)
	l.members = members{FormatWithRevisions}
	return l
}

// discard applies commands, restores the earlier state, and returns the facts of the replica on node.
func (l *lab) discard(node string, commands ...fsm.Command) ReplicaFacts {
	l.t.Helper()
	saved := l.State()
	l.must(commands...)
	facts := ReplicaFacts{Size: l.vol().requestedSize(), Label: l.vol().LabelOn(node).State}
	l.s, l.index = saved, l.index+1000
	l.Resume()
	return facts
}

func (l *lab) rebuild(facts ReplicaFacts) {
	l.t.Helper()
	if !l.vol().OlderThan(facts) {
		l.t.Fatalf("the record is not older than %+v", facts.Label)
	}
	if l.must(VolumeRebuild{UUID: volID, Facts: facts}); l.vol().OlderThan(facts) {
		l.t.Fatalf("the record is still older than %+v", facts.Label)
	}
}

func TestEveryChangeOfASettingOutranksARestoredRecord(t *testing.T) {
	t.Parallel()
	for _, c := range []fsm.Command{
		VolumeCache{UUID: volID, WriteThrough: true},
		VolumeLimit{UUID: volID, Limits: Limits{IOPS: 500}},
		VolumeLabels{UUID: volID, Set: map[string]string{"app": "db"}},
		VolumeReserve{UUID: volID, Bytes: 1 << 20},
		setMinimum(2),
		SnapshotQuotaSet{UUID: volID, Bytes: NoSnapshotQuota},
	} {
		l := newRevisedLab(t)
		l.must(SnapshotQuotaSet{UUID: volID, Bytes: 4096})
		facts := l.discard("n1", c)
		if l.rebuild(facts); !l.vol().Settings().Equal(facts.Label.Settings) {
			t.Errorf("%T: got %+v", c, l.vol().Settings())
		}

		l = newLab(t)
		if l.must(c); l.vol().Revision != 0 {
			t.Errorf("%T has stored a revision in an older cluster format", c)
		}
	}
}

func TestAChangeAfterTheRestoreOutranksALabel(t *testing.T) {
	t.Parallel()
	l := newRevisedLab(t)
	facts := l.discard("n1", SnapshotQuotaSet{UUID: volID, Bytes: 4096})
	l.must(SnapshotQuotaSet{UUID: volID, Bytes: 8192}, VolumeRebuild{UUID: volID, Facts: facts})
	if l.vol().SnapshotQuota != 8192 {
		t.Errorf("the quota is %d", l.vol().SnapshotQuota)
	}
}

func TestRebuildRecoversTheSizeAndAHold(t *testing.T) {
	t.Parallel()
	l := newRevisedLab(t)
	id := l.snapshotOn("a", "n1")
	l.rebuild(l.discard("n1", SnapshotHold{UUID: volID, ID: id, Held: true}, VolumeResize{UUID: volID, Size: 2 << 20}))
	if v := l.vol(); v.HeldSnapshot() == nil || v.Config.Want != 2<<20 || !v.Unproven() {
		t.Errorf("%+v", v)
	}
}

func TestRebuildDetachesOnlyAFormerHost(t *testing.T) {
	t.Parallel()
	outside := func(host string) DiskAttach {
		c := attachOf(host)
		c.Member = false
		return c
	}
	l := newRevisedLab(t)
	l.must(outside("h1"))
	if l.vol().OlderThan(l.discard("n1")) {
		t.Fatal("the host would lose a disk that has not moved")
	}
	facts := l.discard("n1", DiskDetach{Volume: volID, Host: "h1"}, outside("h2"))
	if l.rebuild(facts); len(l.vol().Disk.Hosts) != 0 || l.vol().Disk.Last != "" {
		t.Fatalf("%+v", l.vol().Disk)
	}
	if l.must(outside("h1")); l.vol().OlderThan(facts) {
		t.Error("the label outranks an attachment after the restore")
	}
}

// rollBackWithoutN2 returns the commands of a rollback during which n2 falls out of sync.
func (l *lab) rollBackWithoutN2(to uint64) []fsm.Command {
	undo, next := to+1, l.vol().Config.Clone()
	next.Epoch, next.ISR, next.Others = 6, []string{"n1"}, []replica.Other{stale("n3", 4), stale("n2", 6)}
	return []fsm.Command{
		RollbackStart{Request: "rollback", UUID: volID, To: to, UndoName: "undo", Now: snapshotTime},
		SnapshotTaken{UUID: volID, ID: undo, Cuts: map[string]SnapshotCut{volID: {Nodes: []string{"n1", "n2"}, Size: 1 << 20}}},
		VolumeCAS{Request: "drop", Epoch: 5, Config: next},
		RollbackEnd{UUID: volID, Undo: undo, Node: "n1", Lineage: "l1"},
	}
}

func TestAPromotedReplicaWithPartOfARollbackIsWithheld(t *testing.T) {
	t.Parallel()
	for node, withheld := range map[string]bool{"n2": true, "n3": false} { // n3 fell behind earlier
		l := newRevisedLab(t)
		l.must(l.rollBackWithoutN2(l.snapshotOn("a", "n1", "n2"))...)
		l.s.Workers["n1"].Incarnation = ""
		l.must(VolumeForce{Request: "f", UUID: volID, Epoch: 6, Node: node, Lineage: "l2", Operator: "kim", Reason: "fire",
			Now: snapshotTime})
		if v := l.vol(); v.Withheld() != withheld || withheld && !v.Rollback.Paused || v.PartialRollbacks != nil {
			t.Errorf("%s: %+v", node, v)
		}
	}
	for node, withheld := range map[string]bool{"n2": true, "n1": false} { // the record knows no rollback
		l := newRevisedLab(t)
		facts := l.discard(node, l.rollBackWithoutN2(l.snapshotOn("a", "n1", "n2"))...)
		if l.must(VolumeRebuild{UUID: volID, Facts: facts}); l.vol().Withheld() != withheld {
			t.Errorf("%s after a restore: %+v", node, l.vol())
		}
	}
}

func TestAFoundCopyRevivesALostSnapshotButNotAnEvictedOne(t *testing.T) {
	t.Parallel()
	l := newRevisedLab(t)
	moved, evicted := l.snapshotOn("moved", "n2"), l.snapshotOn("evicted", "n2")
	l.must(SnapshotRemove{UUID: volID, ID: evicted, Why: "it was evicted"},
		ReplicasFound{Request: "found", UUID: volID, Epoch: 5, Members: []string{"n3"}},
		SnapshotCopies{UUID: volID, Node: "n3", Found: []Snapshot{{ID: moved, Held: true}, {ID: evicted}}})
	if v := l.vol(); !v.Snapshot(moved).Protected() || !v.Snapshot(moved).On("n3") || v.Snapshot(evicted).Usable() {
		t.Errorf("%+v", v.Snapshots)
	}
}
