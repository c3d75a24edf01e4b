package storage

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// testKeeper returns the keeper of a volume in memory that has no snapshots, and the volume's record.
func testKeeper(t *testing.T) (*snapshotKeeper, *fsmstorage.Volume) {
	t.Helper()
	store, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	layer := snap.Open(store, snap.Options{Files: snap.Dir(t.TempDir())})
	t.Cleanup(func() { _ = layer.Close() })
	return &snapshotKeeper{m: &localReplica{uuid: theID, snapshots: layer}}, record(theID, fsmstorage.Ready, 1<<20)
}

// A removed snapshot that a clone keeps alive must not take the name of its successor in a new
// cluster, and a snapshot that was never recorded must not appear at all.
func TestSnapshotsThatANewClusterFinds(t *testing.T) {
	k, rec := testKeeper(t)
	layer := k.m.snapshots
	var news fsmstorage.SnapshotCopies
	var err error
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

// A node can lose power after a snapshot was acknowledged and before the keeper has labeled it.
func TestASnapshotWithOnlyItsProvisionalLabel(t *testing.T) {
	for name, c := range map[string]struct {
		last     uint64
		recorded []fsmstorage.Snapshot
		found    bool
	}{
		"the record is older":       {found: true},
		"the record has dropped it": {last: 1},
		"other replicas have it":    {last: 1, recorded: []fsmstorage.Snapshot{{ID: 1, State: fsmstorage.SnapshotReady, Nodes: []string{"n2"}}}},
	} {
		k, rec := testKeeper(t)
		layer := k.m.snapshots
		rec.LastSnapshot, rec.Snapshots = c.last, c.recorded
		creating := fsmstorage.Snapshot{ID: 1, Name: "s", State: fsmstorage.SnapshotCreating}
		if err := errors.Join(layer.Prepare(1), layer.Cut(t.Context(), 1, nil), k.m.commitSnapshot(t.Context(), creating, 1<<20)); err != nil {
			t.Fatal(err)
		}
		local, _ := layer.Status()
		news, err := k.reconcile("n1", rec, nil, local.Snapshots)
		local, _ = layer.Status()
		found := len(news.Found) == 1 && news.Found[0].Name == "s" && news.Found[0].Size == 1<<20
		if err != nil || found != c.found || hasSnapshot(local.Snapshots, 1) != c.found || len(news.Held) > 0 {
			t.Errorf("%s: reported %+v, kept %+v, error %v", name, news, local.Snapshots, err)
		}
	}
}

// keeperWithSnapshots returns the keeper of a volume with n labeled snapshots, and a function that runs one step.
func keeperWithSnapshots(t *testing.T, n uint64) (*snapshotKeeper, func()) {
	k, rec := testKeeper(t)
	k.service = &testWorker(t).snapshots
	k.service.gate = NewNodeGate(k.service.clock, time.Second)
	k.service.gate.Extend(env.Boot(time.Hour), 1)
	for id := uint64(1); id <= n; id++ {
		layer := k.m.snapshots
		if err := errors.Join(layer.Prepare(id), layer.Cut(t.Context(), id, nil), layer.Commit(t.Context(), id, 1<<20)); err != nil {
			t.Fatal(err)
		}
		rec.Snapshots = append(rec.Snapshots, fsmstorage.Snapshot{ID: id, Name: "s", State: fsmstorage.SnapshotReady, Nodes: []string{"n1"}})
	}
	k.service.reps.want = &desired{node: "n1", storage: fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{theID: rec}}}
	step := func() {
		if err := k.step(t.Context(), k.service.reps.stateOf(theID)); err != nil {
			t.Fatal(err)
		}
	}
	step() // writes the labels
	step()
	return k, step
}

func TestAnIdleKeeperOnlyChecksForChanges(t *testing.T) {
	const n = 20
	k, step := keeperWithSnapshots(t, n)
	check := testing.AllocsPerRun(10, func() { k.m.snapshots.Status() })
	if idle := testing.AllocsPerRun(10, step); idle > check+2 {
		t.Errorf("an idle step allocates %v times, and the status of the layer alone %v times", idle, check)
	}
	if woken := testing.AllocsPerRun(10, func() { k.settled = keeperInputs{}; step() }); woken > check+3*n {
		t.Errorf("a step after a change allocates %v times, as if it converted all %d labels", woken, n)
	}

	// No notification announces a write, or a change of another volume.
	used := k.m.snapshotReport.Load().Used
	if err := k.m.snapshots.WriteAt(t.Context(), bytes.Repeat([]byte{1}, 1<<19), 0, 0); err != nil {
		t.Fatal(err)
	}
	if step(); k.m.snapshotReport.Load().Used <= used {
		t.Errorf("the report still shows %d bytes after a write", used)
	}
	rec := k.service.reps.stateOf(theID).rec.Clone()
	rec.Snapshots[0].Removed = true
	clone := &fsmstorage.Volume{Origin: &fsmstorage.Origin{Volume: theID, Snapshot: 1}}
	for _, volumes := range []map[string]*fsmstorage.Volume{{theID: &rec, "clone": clone}, {theID: &rec}} {
		k.service.reps.want = &desired{node: "n1", storage: fsmstorage.State{Volumes: volumes}}
		step()
		if volumes["clone"] != nil {
			step() // settles after the new label
		}
		if local, _ := k.m.snapshots.Status(); hasSnapshot(local.Snapshots, 1) != (volumes["clone"] != nil) {
			t.Errorf("with %d volumes, %d snapshots are left", len(volumes), len(local.Snapshots))
		}
	}
}
