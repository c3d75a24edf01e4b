package storage

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A removed snapshot that a clone keeps alive must not take the name of its successor in a new
// cluster, and a snapshot that was never recorded must not appear at all.
func TestSnapshotsThatANewClusterFinds(t *testing.T) {
	store, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	layer := snap.Open(store, snap.Options{Files: snap.Dir(t.TempDir())})
	defer layer.Close()
	k, rec := &snapshotKeeper{m: &localReplica{uuid: theID, snapshots: layer}}, record(theID, fsmstorage.Ready, 1<<20)
	var news fsmstorage.SnapshotCopies
	for i, change := range []func(fsmstorage.Snapshot){
		func(s fsmstorage.Snapshot) { rec.Snapshots = append(rec.Snapshots, s) },
		func(s fsmstorage.Snapshot) { rec.Snapshots[0].Removed = true; rec.Snapshots = append(rec.Snapshots, s) },
		func(fsmstorage.Snapshot) { rec.Snapshots = nil },
	} {
		id := uint64(i + 1)
		if err := errors.Join(layer.Prepare(id), layer.Cut(t.Context(), id, nil), layer.Commit(t.Context(), id, 1<<20)); err != nil {
			t.Fatal(err)
		}
		change(fsmstorage.Snapshot{ID: id, Name: "s", State: fsmstorage.SnapshotReady, Nodes: []string{"n1"}})
		local, _ := layer.Status()
		if news, err = k.reconcile("n1", rec, fsmstorage.Pins{{Volume: theID, ID: 1}: true}, local.Snapshots); err != nil {
			t.Fatal(err)
		}
	}
	if f := news.Found; len(f) != 2 || f[0].Name != "" || f[1].Name != "s" {
		t.Errorf("found %+v", f)
	}
	if _, err := layer.Reader(3); !errors.Is(err, snap.ErrNotFound) {
		t.Errorf("the leftover was kept: %v", err)
	}
}
