package storage

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestPinWaitsForTheSourceOfAClone(t *testing.T) {
	t.Parallel()
	volume := func(id string) *fsmstorage.Volume {
		return &fsmstorage.Volume{State: fsmstorage.Ready, Stay: true,
			Config: replica.Config{UUID: id, Primary: "n1", Preferred: "n2", ISR: []string{"n1", "n2"}}}
	}
	source, clone, sibling := volume("source"), volume("clone"), volume("sibling")
	source.Snapshots = append(source.Snapshots, fsmstorage.Snapshot{ID: 1, State: fsmstorage.SnapshotReady, Nodes: []string{"n4"}})
	clone.Origin, clone.Filling = &fsmstorage.Origin{Volume: "source", Snapshot: 1}, []string{"n2"}
	holder := &members.Record{Status: members.Member}
	want := &desired{
		members: members.State{Members: map[string]*members.Record{"n2": {Status: members.Member}, "n4": holder}},
		storage: fsmstorage.State{
			Volumes:   map[string]*fsmstorage.Volume{"source": source, "clone": clone, "sibling": sibling},
			Targets:   map[string]*fsmstorage.Target{"t": {LUNs: map[int]*fsmstorage.LUN{1: {Volume: "clone"}, 2: {Volume: "sibling"}}}},
			Addresses: map[string]*fsmstorage.Address{"192.0.2.1": {Targets: []string{"t"}}}}}
	expect := func(when string, waits bool) {
		t.Helper()
		if prefersInactiveNode(want, clone) != waits || prefersInactiveNode(want, sibling) != waits || prefersInactiveNode(want, source) {
			t.Errorf("%s, the pins of the clone's group must wait: %v", when, waits)
		}
	}
	expect("while the source is online", false)
	holder.Status = members.Fenced
	expect("after the loss of the source", true)
	clone.Filling = []string{"n1", "n2"}
	expect("if the primary needs the source too", false)
}
