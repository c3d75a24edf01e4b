package storage

import (
	"errors"
	"os"
	"testing"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestANewerLabelOutranksTheRecord(t *testing.T) {
	t.Parallel()
	w, want := testWorker(t), &desired{node: "n1"}
	old := record(theID, fsmstorage.Ready, 1<<20)
	newer := old.Clone()
	newer.Revision, newer.WriteThrough = 7, true
	if !labelChanges("n1", old, &newer) {
		t.Fatal("a new setting does not change the label")
	}
	w.aside.writeLabel("n1", &newer)

	_, err := w.reps.checkRecord(want, old)
	if report, ok := errors.AsType[*oldRecordError](err); !ok || !report.facts.Label.Settings.WriteThrough {
		t.Errorf("the replica opens under an older record: %v", err)
	}
	if _, err := w.reps.checkRecord(want, &newer); err != nil {
		t.Error(err)
	}

	// A replica that is out of sync opens, but keeps its label for a forced promotion.
	behind := old.Clone()
	behind.Config.Primary, behind.Config.ISR = "n2", []string{"n2"}
	if _, err := w.reps.checkRecord(want, &behind); err != nil {
		t.Error(err)
	}
	for _, step := range []struct {
		rec      *fsmstorage.Volume
		revision uint64
	}{{&behind, 7}, {old, 0}} {
		w.aside.writeLabel("n1", step.rec)
		file, err := os.ReadFile(w.files().labelPath(theID))
		if err != nil || labelState(file).Revision != step.revision {
			t.Errorf("with %v in sync, the label is %s: %v", step.rec.Config.ISR, file, err)
		}
	}
}
