package storage

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// undivergedReplica creates a replica on n1 with a snapshot that has the label. It returns the record
// after a forced quorum on n2, whose replica has missed no write.
func undivergedReplica(t *testing.T, label fsmstorage.Snapshot) (*worker, *fsmstorage.Volume) {
	t.Helper()
	w, v, d := encryptedStore(t)
	c := &v.Config
	w.cfg.Name, c.Lineage, c.ISR = "n1", "l1", []string{"n1", "n2"}
	layer := snapshotsOf(d)
	f, err := meta.Create(w.files().replicaPath(theID), theID)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(layer.Prepare(label.ID), layer.Cut(t.Context(), label.ID, func() error { return nil }),
		layer.Commit(t.Context(), label.ID, c.Size), layer.SetLabel(label.ID, snapshotLabel(label)), d.Close(),
		f.Apply(&core.Persist{Lineage: "l1", Config: c, Boot: "b"}), f.Close(true)); err != nil {
		t.Fatal(err)
	}
	v.State, v.Copies = fsmstorage.Ready, []string{"n1", "n2"}
	c.Epoch, c.Lineage, c.Primary, c.Incarnation, c.ISR = 100, core.RollbackLineage(99), "n2", "w", []string{"n2"}
	c.Others = []replica.Other{{Node: "n1", State: "stale", Since: 100}}
	return w, v
}

// A replica from a discarded history loses its metadata or is erased only if no snapshot is lost with it.
func TestLastCopyOfASnapshotIsKept(t *testing.T) {
	t.Parallel()
	type snapshot = fsmstorage.Snapshot
	ready := snapshot{ID: 7, Name: "s", State: fsmstorage.SnapshotReady}
	with := func(change func(*snapshot)) snapshot { s := ready; change(&s); return s }
	on := func(nodes ...string) []snapshot { return []snapshot{with(func(s *snapshot) { s.Nodes = nodes })} }
	removed := []snapshot{with(func(s *snapshot) { s.Nodes, s.Removed = []string{"n1"}, true })}
	for _, c := range []struct {
		name                       string
		label                      snapshot
		recorded                   []snapshot
		pinned, tiebreak, replaced bool
		keepsMetadata, isSetAside  bool
	}{
		{name: "taken in the discarded history", label: ready, keepsMetadata: true},
		{name: "not labeled yet", label: with(func(s *snapshot) { s.State = fsmstorage.SnapshotCreating }), keepsMetadata: true},
		{name: "not copied to the winner yet", label: ready, recorded: on("n1"), keepsMetadata: true},
		{name: "removed but pinned", label: ready, recorded: removed, pinned: true, keepsMetadata: true},
		{name: "on the loser of a tiebreak", label: ready, recorded: on("n1"), tiebreak: true, isSetAside: true},
		{name: "on a replaced replica", label: ready, replaced: true, isSetAside: true},
		{name: "the winner has it", label: ready, recorded: on("n1", "n2"), keepsMetadata: true},
		{name: "the winner of a tiebreak has it", label: ready, recorded: on("n1", "n2"), tiebreak: true},
		{name: "the winner of a replaced replica has it", label: ready, recorded: on("n2"), replaced: true},
		{name: "removed in the discarded history", label: with(func(s *snapshot) { s.Removed = true }), keepsMetadata: true},
		{name: "removed since", label: ready, recorded: removed, keepsMetadata: true},
		{name: "internal", label: with(func(s *snapshot) { s.Purpose = fsmstorage.ForSync }), keepsMetadata: true},
	} {
		w, v := undivergedReplica(t, c.label)
		v.Snapshots = c.recorded
		pins := fsmstorage.Pins{}
		if c.pinned {
			pins[fsmstorage.SnapshotRef{Volume: theID, ID: ready.ID}] = true
		}
		if c.tiebreak {
			v.Config.Lineage = "l1"
		}
		var err error
		if c.replaced {
			v.Config.Others = nil
			err = w.eraser.eraseRemovedReplica("n1", v, v.Config.Epoch)
		} else {
			err = errors.Join(w.history.invalidateReplica(v, "n1", pins), w.aside.keepBeforeOpen(v, "n1"))
		}
		aside, kept := w.aside.list(), !isMissing(w.files().replicaPath(theID))
		if err != nil || (len(aside) == 1) != c.isSetAside || kept != c.keepsMetadata {
			t.Errorf("%s: set aside: %v, metadata kept: %t, error: %v", c.name, aside, kept, err)
		}
		for _, s := range aside {
			if list, err := snap.List(snap.Dir(w.files().setAsideFiles(s.ID).snapshotPath(theID))); len(list) != 1 {
				t.Errorf("%s: the set-aside replica has the snapshots %v: %v", c.name, list, err)
			}
		}
	}
}
