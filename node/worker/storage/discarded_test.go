package storage

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// After its node's Raft log was discarded, a worker deletes its fencing promises and the metadata
// of replicas that are out of sync in the cluster. An in-sync replica keeps its metadata, because
// it may be the only one.
func TestDiscardedHistoryInvalidatesReplicas(t *testing.T) {
	t.Parallel()
	cfg := config.Default()
	cfg.DataDir = t.TempDir()
	if err := os.MkdirAll(cfg.VolumeDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	w := (&worker{cfg: cfg, log: zap.NewNop()}).connect()
	volume := func(id string, isr ...string) *fsmstorage.Volume {
		return &fsmstorage.Volume{Name: id, Config: replica.Config{UUID: id, Primary: isr[0], ISR: isr}}
	}
	d := &desired{node: "n1", inc: 1,
		storage: fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{"stale": volume("stale", "n2"),
			"good": volume("good", "n2", "n1")}}}
	d.storage.Volumes["stale"].Config.Others = []replica.Other{{Node: "n1", State: "stale"}}
	d.storage.Volumes["moved"] = volume("moved", "n2") // only the discarded history had a replica on n1
	files := map[string]string{"moved": w.files().replicaPath("moved"), "stale": w.files().replicaPath("stale"),
		"good": w.files().replicaPath("good"), "promises": promisesPath(cfg.DataDir), "mark": ipc.DiscardedLogMarker(cfg.DataDir)}
	there := func(want ...string) {
		t.Helper()
		for name, path := range files {
			wanted := false
			for _, x := range want {
				wanted = wanted || x == name
			}
			if _, err := os.Stat(path); (err == nil) != wanted {
				t.Errorf("%s (%s): %v, wanted: %v", name, filepath.Base(path), err, wanted)
			}
		}
	}
	begin := func(d *desired) {
		t.Helper()
		if err := w.history.dropDiscardedPromises(); err != nil {
			t.Fatal(err)
		}
		if err := w.history.invalidateReplicas(d); err != nil {
			t.Fatal(err)
		}
	}
	for name, path := range files {
		if name != "mark" {
			if err := os.WriteFile(path, []byte("{}"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}

	begin(d)
	there("moved", "stale", "good", "promises") // the Raft log was not discarded
	if err := os.WriteFile(files["mark"], nil, 0o600); err != nil {
		t.Fatal(err)
	}
	begin(&desired{node: "n1"}) // the state does not have this node yet
	there("moved", "stale", "good", "mark")
	begin(d)
	there("moved", "good")

	// An ordinary new replica on n1 does not use what the discarded history left.
	moved := d.storage.Volumes["moved"]
	moved.Config.Others = []replica.Other{{Node: "n1", State: core.NewCopy}}
	if err := w.history.invalidateMarkedReplica(moved, "n1", nil); err != nil {
		t.Fatal(err)
	}
	there("good")
}

// Replicas that are in sync in the cluster state may have diverged in the discarded history. Only
// the primary's data counts, and the others return to the cluster's epochs.
func TestDivergedReplicasLoseTheirLineage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		primary string
		epoch   uint64 // of the replica; the record has 5
		alone   bool   // the replica continued without the other one
		lineage string
		promise uint64
	}{
		{"it went on", "n2", 9, true, discardedLineage, 5},
		{"both went on for as long", "n2", 5, true, discardedLineage, 5},
		{"the record went on for longer", "n2", 4, true, discardedLineage, 5},
		{"it did not", "n2", 5, false, "l1", 5},
		{"it is the primary's", "n1", 9, true, "l1", 9},
	} {
		w := testWorker(t)
		rec := record(theID, fsmstorage.Ready, 1<<20)
		rec.Config.Epoch, rec.Config.Lineage = 5, "l1"
		rec.Config.Primary, rec.Config.ISR = c.primary, []string{"n1", "n2"}
		f, err := meta.Create(w.files().replicaPath(theID), theID)
		if err != nil {
			t.Fatal(err)
		}
		old := rec.Config.Clone()
		old.Epoch = c.epoch
		if c.alone {
			old.Primary, old.ISR = "n1", []string{"n1"}
		}
		if err := errors.Join(f.Apply(&core.Persist{Promised: c.epoch, Lineage: "l1", Config: &old, Sync: true}),
			f.Close(true)); err != nil {
			t.Fatal(err)
		}

		if err := w.history.invalidateLineage(rec, "n1"); err != nil {
			t.Fatal(err)
		}
		if f, err = meta.Open(w.files().replicaPath(theID), theID); err != nil {
			t.Fatal(err)
		}
		if d := f.Durable(); d.Lineage != c.lineage || d.Promised != c.promise {
			t.Errorf("%s: lineage %q, promised %d; want %q, %d", c.name, d.Lineage, d.Promised, c.lineage, c.promise)
		}
		if err := f.Close(false); err != nil {
			t.Error(err)
		}
	}
}

// After a forced quorum, a replica keeps its metadata only if the metadata proves that the replica
// was complete, or that the cluster state is outdated.
func TestMetadataAfterAForcedQuorum(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name             string
		recorded, inSync bool   // in sync by the record, and by the replica's metadata
		epoch            uint64 // of the metadata; the record dropped the replica in epoch 5
		kept             bool
	}{
		{"in sync in both histories", true, true, 9, true},
		{"half resynchronized in the discarded history", true, false, 9, false},
		{"completed in the discarded history", false, true, 9, true},
		{"stale in both histories", false, true, 4, true},
		{"never completed", false, false, 9, false},
		{"ahead of a state that was restored from images", false, false, 101, true},
	} {
		config := func(inSync bool, epoch uint64, lineage string) replica.Config {
			x := record(theID, fsmstorage.Ready, 1<<20).Config
			x.Epoch, x.Lineage, x.Primary, x.ISR = epoch, lineage, "n2", []string{"n2", "n1"}
			if !inSync {
				x.ISR, x.Others = x.ISR[:1], []replica.Other{{Node: "n1", State: "stale", Since: 5}}
			}
			return x
		}
		w := testWorker(t)
		w.reps.format.Store(clusterformat.Recovery)
		f, err := meta.Create(w.files().replicaPath(theID), theID)
		if err != nil {
			t.Fatal(err)
		}
		known := config(c.inSync, c.epoch, "l1")
		rec := &fsmstorage.Volume{Config: config(c.recorded, 100, core.RollbackLineage(100))}
		if err := errors.Join(f.Apply(&core.Persist{Promised: c.epoch, Lineage: "l1", Config: &known, Sync: true}),
			f.Close(true), w.history.invalidateReplica(rec, "n1", nil)); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(w.files().replicaPath(theID)); (err == nil) != c.kept {
			t.Errorf("%s: the metadata should be kept: %v; stat: %v", c.name, c.kept, err)
		}
	}
}

// The other partition of a split brain had the later clock when its quorum was forced.
func TestTheLoserOfASplitBrainProvesNoRollback(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	w.history.discardedHistory = true
	rec := record(theID, fsmstorage.Ready, 1<<20)
	known := rec.Config.Clone()
	known.Epoch, known.Lineage = 200, core.RollbackLineage(200)
	rec.Config.Epoch, rec.Config.Lineage = 100, core.RollbackLineage(100)
	rec.Config.Primary, rec.Config.ISR, rec.Config.Others = "n2", []string{"n2"}, []core.Other{{Node: "n1", Since: 100}}
	known.ISR = []string{"n1", "n2"} // the ordinary checks find no divergence
	f, err := meta.Create(w.files().replicaPath(theID), theID)
	if err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(rec)
	if err := errors.Join(err, f.Apply(&core.Persist{Promised: 200, Lineage: known.Lineage, Config: &known, Sync: true}), f.Close(true),
		os.WriteFile(w.files().storePath(theID), make([]byte, 1<<20), 0o600)); err != nil {
		t.Fatal(err)
	}
	empty := json.RawMessage("{}")
	w.OnState(ipc.State{Node: "n1", Incarnation: 1, Format: clusterformat.Recovery, Members: empty, Storage: empty, Reservations: empty,
		Volumes: map[string]json.RawMessage{theID: encoded}})
	if _, err := w.reps.checkRecord(&desired{node: "n1"}, rec); err != nil {
		t.Errorf("the replica is reported: %v", err)
	}
	if kept, err := os.ReadDir(filepath.Join(w.cfg.VolumeDir(), ipc.SetAsideDir)); len(kept) != 1 {
		t.Errorf("the set-aside replicas are %v (%v)", kept, err)
	}
}

// The metadata of a discarded history is also dropped for a volume that was deleted when the node
// was reset and is undeleted later.
func TestReplicasOfDeletedVolumesAreMarked(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	w.history.discardedHistory = true
	if err := os.WriteFile(w.files().replicaPath(theID), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := w.history.invalidateReplicas(&desired{node: "n1", inc: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(w.files().replicaPath(theID)); err != nil {
		t.Errorf("a lost volume has to be found by it: %v", err)
	}

	rec := record(theID, fsmstorage.Ready, 1<<20)
	rec.Config.Primary, rec.Config.ISR = "n2", []string{"n2"}
	rec.Config.Others = []replica.Other{{Node: "n1", State: "stale", Since: 3}}
	rec.Copies = []string{"n1", "n2"}
	// There is no backing store, so the open fails after that step.
	w.link, w.cfg.Listen.Replica, w.clock = new(ipc.Server), "127.0.0.1:0", env.Real{}
	defer w.reps.closeMesh()
	if _, err := w.openReplica(t.Context(), &desired{node: "n1"}, rec); err == nil {
		t.Error("a copy without a store is opened")
	}
	left, err := os.ReadDir(w.cfg.VolumeDir())
	if err != nil || len(left) != 0 {
		t.Errorf("it knows yet what is over: %v, %v", left, err)
	}
}
