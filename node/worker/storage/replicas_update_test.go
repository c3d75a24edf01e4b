package storage

import (
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/mem"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A replica is opened while a state with another live worker process arrives. In either order, the
// replica must end up with the newer state, because nothing else may change for days.
func TestOpenedReplicaGetsTheNewestState(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	disk, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rep := newReplica(t, w, rec, disk)
	defer rep.Close()

	v := &volume{uuid: theID, gate: NewVolumeGate(NewNodeGate(w.clock, 0))}
	state := func(worker string) *desired {
		d := &desired{node: "n1"}
		d.storage.Volumes = map[string]*fsmstorage.Volume{theID: rec}
		d.storage.Workers = map[string]*fsmstorage.Worker{"n2": {Incarnation: worker}}
		return d
	}
	for range 10000 {
		w.reps.install(v, nil)
		w.reps.update(state("dead"))
		var both sync.WaitGroup
		both.Go(func() { w.reps.install(v, rep) })
		both.Go(func() { w.reps.update(state("alive")) })
		both.Wait()
		if told := v.member.input.alive; told == nil || (*told)["n2"] != "alive" {
			t.Fatalf("the copy was told last that these live: %v", told)
		}
	}
}
