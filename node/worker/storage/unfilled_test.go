package storage

import (
	"errors"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
)

func TestReplicaIsMarkedUntilItIsFilled(t *testing.T) {
	own, other, both := []string{"n1"}, []string{"n2"}, []string{"n2", "n1"}
	for name, c := range map[string]struct {
		stored, recorded []string // the in-sync sets in the metadata and in the record
		blank, dropped   bool
		rolledBack       bool
		restored         bool
		filled           bool
		refusal          error
	}{
		"during the resync":            {stored: other, recorded: other},
		"only the record has the join": {stored: other, recorded: both, filled: true},
		"dropped right after the join": {stored: other, recorded: other, dropped: true, filled: true},
		"in sync":                      {stored: both, recorded: both, filled: true},
		"outdated again":               {stored: both, recorded: other, filled: true},
		"last in-sync replica":         {stored: both, recorded: own, filled: true},
		"blank":                        {stored: both, recorded: both, blank: true},
		"forced quorum":                {stored: other, recorded: both, rolledBack: true},
		"restore":                      {stored: other, recorded: both, restored: true},
		"alone in an old record":       {stored: other, recorded: own, refusal: errUnfilled},
	} {
		t.Run(name, func(t *testing.T) {
			w, v := losingReplica(t)
			files := w.files()
			v.Copies = other
			if err := errors.Join(os.Remove(files.storePath(theID)), os.Remove(files.replicaPath(theID)), w.checkFilled(v, "n1")); err != nil {
				t.Fatal(err)
			}
			f, err := meta.Create(files.replicaPath(theID), theID)
			if err != nil {
				t.Fatal(err)
			}
			v.Config.ISR = c.stored
			stored := core.Persist{Config: &v.Config, Boot: "b"}
			if c.blank {
				stored.Boot = ""
			}
			if err := errors.Join(f.Apply(&stored), f.Close(true)); err != nil {
				t.Fatal(err)
			}

			v.Copies, v.Config.ISR = both, c.recorded
			if c.dropped {
				v.Config.Others = []core.Other{{Node: "n1", State: "stale", Since: 5}}
			}
			if c.rolledBack {
				v.Config.Lineage = core.RollbackLineage(9)
			}
			if c.restored {
				v.Ages = map[string]uint64{"n1": core.Unproven(9), "n2": core.Unproven(9)}
			}
			if err := w.checkFilled(v, "n1"); !errors.Is(err, c.refusal) || files.isUnfilled(theID) == c.filled {
				t.Errorf("error %v, marked: %v", err, files.isUnfilled(theID))
			}
		})
	}
}

// A forced quorum can make a replica that has yet to be created the only one of its volume.
func TestPendingRebuildDoesNotServe(t *testing.T) {
	w, v := losingReplica(t)
	if err := w.aside.keepBeforeOpen(v, "n1"); err != nil {
		t.Fatal(err)
	}
	v.Config.Primary, v.Config.ISR, v.Config.Others = "n1", []string{"n1"}, nil
	if err := w.checkFilled(v, "n1"); !errors.Is(err, errUnfilled) {
		t.Errorf("the replica may be created: %v", err)
	}
}

// A replica that no primary has contacted must be blank when an older record lists it as in sync.
func TestUncontactedReplicaLosesItsMetadata(t *testing.T) {
	w, v := losingReplica(t)
	path := w.files().replicaPath(theID)
	if err := errors.Join(os.Remove(path), os.WriteFile(w.files().unfilledMarkPath(theID), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	f, err := meta.Create(path, theID)
	if err != nil {
		t.Fatal(err)
	}
	v.Config.ISR, v.Config.Others = []string{"n2", "n1"}, nil
	if err := errors.Join(f.Apply(&core.Persist{Boot: "b"}), f.Close(true), w.checkFilled(v, "n1")); err != nil || !isMissing(path) {
		t.Errorf("the metadata is kept: %v", err)
	}
}
