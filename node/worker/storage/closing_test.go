package storage

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// When a replica on a stalled disk is removed, the worker's loop continues with the other volumes.
// It erases the replica once the disk responds.
func TestRemovedReplicaOnAFailedDisk(t *testing.T) {
	w := testWorker(t)
	hold := make(chan struct{})
	disk, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	store := fault.New(disk, fault.Rule{Ops: fault.Flush, Hold: hold})
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rep := newReplica(t, w, rec, store)
	v := &volume{uuid: theID, gate: NewVolumeGate(NewNodeGate(w.clock, 0))}
	w.vols[theID] = v
	w.reps.install(v, rep)

	gone := &desired{node: "n1"} // the record no longer lists the replica
	over := make(chan error, 1)
	go func() {
		w.dropVolumes(t.Context(), gone)
		if w.vols[theID] == nil {
			over <- errors.New("it counts as closed")
			return
		}
		over <- nil
	}()
	select {
	case err := <-over:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(time.Minute):
		t.Error("the loop waits for the disk")
		close(hold)
		if err := <-over; err != nil {
			t.Error(err)
		}
		return
	}

	close(hold)
	w.wg.Wait()
	w.dropVolumes(t.Context(), gone)
	if w.vols[theID] != nil {
		t.Error("it is still there")
	}
}
