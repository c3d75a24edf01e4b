package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestAReplicaThatIsNewerThanTheOrderStays(t *testing.T) {
	for ordered, stays := range map[uint64]bool{6: true, 7: false, 8: false} {
		w := testWorker(t)
		w.clock = env.Real{}
		c := core.Config{UUID: theID, Epoch: 7, Size: 1 << 20, BlockSize: 512, Lineage: "l", Primary: "n1", ISR: []string{"n1"}}
		f, err := meta.Create(w.files().replicaPath(theID), theID)
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(f.Apply(&core.Persist{Promised: 7, Lineage: "l", Config: &c, Sync: true}), f.Close(true),
			os.WriteFile(w.files().storePath(theID), []byte("data"), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		want := &desired{node: "n1"}
		want.storage.Gone = map[string]*fsmstorage.Gone{theID: {Name: "v", Epoch: ordered, Members: []string{"n1"}}}
		w.dropVolumes(t.Context(), want)
		if _, err := os.Stat(w.files().storePath(theID)); (err == nil) != stays {
			t.Errorf("an order of epoch %d for a replica of epoch 7: %v, but the replica should stay: %v", ordered, err, stays)
		}
	}
}

// unmount makes the volume directory look like the mount point of a disk that is not mounted.
func unmount(t *testing.T, w *worker) (mount func()) {
	path, dir := filepath.Join(w.cfg.DataDir, "storage-dir.json"), w.cfg.VolumeDir()
	if err := os.WriteFile(path, fmt.Appendf(nil, `{"path":%q,"mount":%q,"identity":"disk"}`, dir, dir), 0o600); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}

func TestOrdersWaitForTheDataDiskAndAreForgottenWithTheState(t *testing.T) {
	w := testWorker(t)
	mount := unmount(t, w)
	removed := record("removed", fsmstorage.Ready, 1<<20)
	removed.Dropped = map[string]uint64{"n9": 3}
	want := &desired{node: "n9"}
	want.storage.Volumes = map[string]*fsmstorage.Volume{"removed": removed}
	want.storage.Gone = map[string]*fsmstorage.Gone{theID: {Name: "v", Epoch: 1, Index: 7, Members: []string{"n9"}}}
	ctx := canceled(t) // this worker has no control process to which it could send confirmations
	defer w.wg.Wait()
	if w.dropVolumes(ctx, want); len(w.erasures.done) != 0 {
		t.Fatalf("orders count as carried out without the data disk: %v", w.erasures.done)
	}
	mount()
	if w.dropVolumes(ctx, want); len(w.erasures.done) != 2 {
		t.Fatalf("the orders that were carried out are %v, expected both", w.erasures.done)
	}
	if w.dropVolumes(ctx, &desired{node: "n9"}); len(w.erasures.done) != 0 {
		t.Errorf("the worker remembers orders that have ended: %v", w.erasures.done)
	}
}

func TestOnlyAReplicaWithoutAnyFilesOnAMountedDiskIsAbsent(t *testing.T) {
	w := testWorker(t)
	rec, files := record(theID, fsmstorage.Ready, 1<<20), w.files()
	rec.Copies = []string{"n1"}
	mount := unmount(t, w)
	if w.isAbsent(rec, "n1") {
		t.Error("the replica is absent from a disk that is not mounted")
	}
	mount()
	for _, path := range []string{files.storePath(theID), files.replicaPath(theID), files.snapshotPath(theID)} {
		if err := os.WriteFile(path, nil, 0o600); err != nil || w.isAbsent(rec, "n1") {
			t.Errorf("the replica is absent although %s is left: %v", path, err)
		}
		if err := os.Remove(path); err != nil || !w.isAbsent(rec, "n1") {
			t.Errorf("the replica is not absent from an empty disk: %v", err)
		}
	}
}
