package storage

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// cloning returns the command that clones a new snapshot to n1 and n2.
func (l *lab) cloning() VolumeCreate {
	id := l.snapshotOn("a", "n1")
	l.vol().Snapshot(id).Size = 1 << 20
	c := l.creation("clone", "", 1<<20)
	c.Volume.Config.ISR, c.Volume.Config.Primary = []string{"n1", "n2"}, "n1"
	c.Volume.Source = &Source{Origin: Origin{Volume: volID, Snapshot: id}, Size: 1 << 20}
	return c
}

func TestOriginIsReleasedByTheLastReplica(t *testing.T) {
	t.Parallel()
	for _, removed := range []bool{false, true} {
		l := newLab(t)
		c := l.cloning()
		id := c.Volume.Config.UUID
		l.must(c, VolumeReady{UUID: id, Epoch: 1, Node: "n1"}, VolumeReady{UUID: id, Epoch: 1, Node: "n2"},
			ReplicaAdd{Request: "add", UUID: id, Node: "n3"})
		before := l.s.Volumes[id]
		l.must(CloneFilled{id, "n1"}, CloneFilled{id, "n1"}, CloneFilled{id, "n3"})
		l.failsWith(fsm.ErrRefused, VolumeRemove{UUID: volID})
		if removed {
			l.must(ReplicaRemove{Request: "remove", UUID: id, Node: "n2"})
		} else {
			l.must(CloneFilled{id, "n2"})
		}
		l.must(VolumeRemove{UUID: volID})
		if !slices.Equal(before.Filling, []string{"n1", "n2"}) {
			t.Errorf("a record that a reader shares lists %v", before.Filling)
		}
	}
}

func TestCloneNeedsAMatchingSnapshot(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.cloning()
	small := c
	small.Volume.Config.Size /= 2
	l.failsWith(fsm.ErrInvalid, small)
	l.vol().Encrypted = true
	l.failsWith(fsm.ErrInvalid, c)
	l.must(SnapshotRemove{UUID: volID, ID: c.Volume.Source.Snapshot})
	l.failsWith(fsm.ErrNotFound, c)
}

func TestUndeletedCloneNeedsItsSnapshot(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.cloning()
	id := c.Volume.Config.UUID
	remove := func() {
		l.s.Volumes[id].State, l.s.Volumes[id].Kept = Removing, &Kept{}
		l.must(VolumeRemoved{UUID: id, Epoch: l.s.Volumes[id].Config.Epoch})
	}
	l.must(c)
	remove()
	l.must(VolumeUndelete{Request: "first", UUID: id, Name: "clone"}, SnapshotRemove{UUID: volID, ID: c.Volume.Source.Snapshot})
	remove()
	l.failsWith(fsm.ErrRefused, VolumeUndelete{Request: "second", UUID: id, Name: "clone"})
}

func TestDeletedCloneKeepsItsRemovedSnapshot(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	c := l.cloning()
	l.members = members{format: formatWithKeptOrigins}
	id, snapshot := c.Volume.Config.UUID, c.Volume.Source.Snapshot
	remove := func() {
		l.s.Volumes[id].State, l.s.Volumes[id].Kept = Removing, &Kept{}
		l.must(VolumeRemoved{UUID: id, Epoch: l.s.Volumes[id].Config.Epoch})
	}
	l.must(c, SnapshotRemove{UUID: volID, ID: snapshot})
	remove()
	if l.s.Pins().Has(l.vol(), snapshot) {
		t.Error("a deleted clone protects its snapshot from eviction")
	}
	var ofWorker State
	sent, err := new(Encoder).Encode(l.s)
	err = errors.Join(err, json.Unmarshal(sent.Rest, &ofWorker))
	if err != nil || !ofWorker.Pins().Keeps(l.vol(), l.vol().Snapshot(snapshot)) {
		t.Errorf("a worker would erase the snapshot: %v", err)
	}
	l.must(VolumeUndelete{Request: "undelete", UUID: id, Name: "clone"})
	remove()
	l.must(VolumePurge{UUID: id, Index: l.s.Deleted[id].Kept.Index})
	if l.s.Pins().Keeps(l.vol(), l.vol().Snapshot(snapshot)) {
		t.Error("the snapshot has outlasted the erased clone")
	}
}
