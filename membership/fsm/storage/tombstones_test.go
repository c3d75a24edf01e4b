package storage

import (
	"slices"
	"testing"
)

// erased erases the volume, and returns the command that takes a node off its tombstone.
func (l *lab) erased() func(node string) TombstoneRelease {
	l.must(VolumeRemove{UUID: volID}, VolumeRemoved{UUID: volID, Epoch: l.vol().Config.Epoch})
	index := l.index
	return func(node string) TombstoneRelease {
		return TombstoneRelease{Node: node, Volumes: map[string]uint64{volID: index, "unknown": 1}}
	}
}

func TestATombstoneEndsWithItsLastNode(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	check := newChecker(l.Machine)
	if err := check.Check(); err != nil {
		t.Fatal(err)
	}
	release := l.erased()
	shared := l.Shared()
	l.must(release("n1"), release("n1"), release("n9"), release("n3"),
		TombstoneRelease{Node: "n2", Volumes: map[string]uint64{volID: 1}}) // for an earlier tombstone
	if g := l.s.Gone[volID]; g == nil || !slices.Equal(g.Members, []string{"n2"}) {
		t.Fatalf("the tombstone is %+v, but must wait for n2", g)
	}
	if got := shared.Gone[volID].Members; !slices.Equal(got, []string{"n1", "n2", "n3"}) {
		t.Errorf("the state of a reader has changed to %v", got)
	}
	l.must(release("n2"), release("n2"))
	if len(l.s.Gone) != 0 {
		t.Errorf("tombstones are left: %v", l.s.Gone)
	}
	if err := check.Check(); err != nil {
		t.Errorf("a check that has missed the whole life of the tombstone: %v", err)
	}
}

// A repeated deletion by UUID must not hit a volume that an earlier release has named like that UUID.
func TestATombstoneStaysForAVolumeNamedLikeIt(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.s.Volumes["other"] = &Volume{Name: volID}
	release := l.erased()
	l.must(release("n1"), release("n2"), release("n3"))
	if v := l.s.FindVolume(volID); v != nil {
		t.Errorf("the UUID of the erased volume selects %+v", v)
	}
}

func TestALostReplicaIsMissed(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	lost := ReplicaRemove{Request: "r", UUID: volID, Node: "n3", Epoch: 5, Lost: true}
	l.must(lost, lost)
	if v := l.vol(); v.Short != 1 || v.IntendedReplicas() != 3 || v.Dropped["n3"] != 6 {
		t.Errorf("%d replicas are missing of %d, and the erasures are %v", v.Short, v.IntendedReplicas(), v.Dropped)
	}
}
