package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/block/snap"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

var precious = bytes.Repeat([]byte("precious"), 512)

// losingReplica creates an encrypted replica with checksums on n1, and returns the record after n2 was
// force-promoted.
func losingReplica(t *testing.T) (*worker, *fsmstorage.Volume) {
	t.Helper()
	w, v, d := encryptedStore(t)
	w.cfg.Name, v.Config.Lineage = "n1", "l1"
	f, err := meta.Create(w.files().replicaPath(theID), theID)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.WriteAt(t.Context(), precious, 0, 0), d.Close(),
		f.Apply(&core.Persist{Lineage: "l1", Config: &v.Config, Boot: "b"}), f.Close(true)); err != nil {
		t.Fatal(err)
	}
	w.aside.writeLabel("n1", v)
	v.State, v.Copies = fsmstorage.Ready, []string{"n1", "n2"}
	c := &v.Config
	c.Epoch, c.Lineage, c.Primary, c.Incarnation, c.ISR = 3, core.ForcedLineage("l2", "l1", 1), "n2", "w", []string{"n2"}
	c.Others = []replica.Other{{Node: "n1", State: core.NewCopy, Since: 2}}
	w.snapshots.space = &snap.Space{Free: func() int64 { return 1 << 30 }}
	return w, v
}

// expectAdoptable releases the only set-aside replica twice, and reads it as a volume of its own.
func expectAdoptable(t *testing.T, w *worker) {
	t.Helper()
	all := w.aside.list()
	if len(all) != 1 {
		t.Fatalf("set aside: %v", all)
	}
	s := all[0]
	if err := errors.Join(w.aside.releaseSetAside(s), os.Remove(w.files().replicaPath(s.ID)), w.aside.releaseSetAside(s),
		w.aside.removeSetAside(s)); err != nil {
		t.Fatal(err)
	}
	v := record(s.ID, fsmstorage.Ready, s.Size)
	v.Encrypted, v.Integrity = true, true
	d, err := openStore(t.Context(), w, v)
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(precious))
	if err := errors.Join(d.ReadAt(t.Context(), got, 0), d.Close()); err != nil || !bytes.Equal(got, precious) {
		t.Errorf("the adopted replica has other data: %v", err)
	}
}

func TestEveryFileOfAReplicaIsListed(t *testing.T) {
	w, _ := losingReplica(t)
	files, _ := filepath.Glob(filepath.Join(w.files().dir, "*"))
	for _, f := range files {
		if !slices.Contains(w.files().replicaFiles(theID), f) {
			t.Errorf("no layer lists %s", f)
		}
	}
}

func TestCrashWhileSettingAside(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const id = "0a0c2f0a-6c3e-4b5e-9f55-0a4f5f5c2b22"
	for moved := range len(volumeFiles{}.replicaFiles(theID)) + 1 {
		w, v := losingReplica(t)
		from, to := w.files(), w.files().setAsideFiles(id)
		b, _ := json.Marshal(ipc.SetAside{ID: id, Volume: theID, Size: v.Config.Size, BlockSize: 512, Rebuild: true})
		if err := errors.Join(os.WriteFile(from.path(theID, setAsideSuffix), b, 0o600), os.MkdirAll(to.dir, 0o700)); err != nil {
			t.Fatal(err)
		}
		for i, path := range from.replicaFiles(theID)[:moved] {
			_ = os.Rename(path, to.replicaFiles(theID)[i]) // not every file exists
		}
		(&setAsideFeature{setAsideStore: &w.aside}).load()
		if left, _ := filepath.Glob(from.path(theID, "*")); !slices.Equal(left, []string{from.rebuildMarkPath(theID)}) {
			t.Errorf("after %d moves: %v are left", moved, left)
		}
		expectAdoptable(t, w)
	}
}

func TestRebuildWaitsForSpace(t *testing.T) {
	w, v := losingReplica(t)
	if err := w.aside.keepBeforeOpen(v, "n1"); err != nil {
		t.Fatal(err)
	}
	w.snapshots.space.Free = func() int64 { return 0 }
	s := w.aside.list()[0]
	if _, err := w.aside.recordForLayers(v, "n1"); err == nil || !strings.Contains(err.Error(), "volume discard "+s.ID) {
		t.Errorf("a rebuild without space: %v", err)
	}
	if err := w.aside.discardSetAside(s); err != nil {
		t.Fatal(err)
	}
	if fresh, err := w.aside.recordForLayers(v, "n1"); err != nil || fresh.Made("n1") || !v.Made("n1") {
		t.Errorf("a rebuild after the discard: %v", err)
	}
}

// Self-healing may replace the loser before its node returns.
func TestRemovedLoserIsSetAside(t *testing.T) {
	for _, ordered := range []bool{true, false} {
		w, v := losingReplica(t)
		v.Config.Others = nil
		want := &desired{node: "n1", storage: fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{theID: v},
			Workers: map[string]*fsmstorage.Worker{"n2": {Incarnation: "w"}}}}
		(&setAsideFeature{setAsideStore: &w.aside}).load()
		if ordered {
			v.Dropped = map[string]uint64{"n1": 3}
			w.eraseOrdered(canceled(t), want)
			w.wg.Wait()
		} else {
			w.aside.keepLeftovers(want)
		}
		expectAdoptable(t, w)
	}
}

func TestUnfilledLeftoverIsNotReported(t *testing.T) {
	w, v := losingReplica(t)
	v.Config.Others = nil
	want := &desired{node: "n1", storage: fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{theID: v}}}
	(&setAsideFeature{setAsideStore: &w.aside}).load()
	isReportedWithAMark := func() bool {
		if err := os.WriteFile(w.files().unfilledMarkPath(theID), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		w.aside.keepLeftovers(want)
		return len(*w.aside.unlisted.Load()) > 0
	}
	if !isReportedWithAMark() {
		t.Error("the replica is not reported, although its metadata shows that it was in sync")
	}
	if err := os.Remove(w.files().replicaPath(theID)); err != nil {
		t.Fatal(err)
	}
	if isReportedWithAMark() {
		t.Error("the unfilled replica is offered for a promotion")
	}
}

func canceled(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return ctx
}

func TestAReplicaOfAnotherBranchIsSetAside(t *testing.T) {
	w, v := losingReplica(t)
	v.Config.Lineage, v.History = "l1", []uint32{1}
	if err := w.aside.keepBeforeOpen(v, "n1"); err != nil {
		t.Fatal(err)
	}
	expectAdoptable(t, w)
}
