package storage

import (
	"errors"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestLoserWithoutMetadataIsSetAside(t *testing.T) {
	for loss, lose := range map[string]func(path string) error{
		"missing": os.Remove,
		"damaged": func(path string) error { return os.Truncate(path, 10) },
		"created again": func(path string) error {
			removeErr := os.Remove(path)
			f, err := meta.Create(path, theID)
			if err != nil {
				return err
			}
			return errors.Join(removeErr, f.Close(true))
		},
	} {
		for recovery, force := range map[string]func(*fsmstorage.Volume){
			"promotion": func(v *fsmstorage.Volume) { v.Forced = &fsmstorage.Forced{} },
			"quorum":    func(v *fsmstorage.Volume) { v.Config.Lineage = core.RollbackLineage(7) },
		} {
			t.Run(loss+"/"+recovery, func(t *testing.T) {
				w, v := losingReplica(t)
				force(v)
				v.Config.Size *= 2
				if err := errors.Join(lose(w.files().replicaPath(theID)), w.aside.keepBeforeOpen(v, "n1")); err != nil {
					t.Fatal(err)
				}
				expectAdoptable(t, w)
			})
		}
	}
}

func TestReplicaWithoutMetadataIsResynchronized(t *testing.T) {
	for name, prepare := range map[string]func(*worker, *fsmstorage.Volume){
		"no forced recovery": func(*worker, *fsmstorage.Volume) {},
		"in sync since the promotion": func(_ *worker, v *fsmstorage.Volume) {
			v.Forced, v.Config.Others[0].State = &fsmstorage.Forced{}, "stale"
		},
		"examined since the forced quorum": func(w *worker, v *fsmstorage.Volume) {
			v.Config.Lineage = core.RollbackLineage(7)
			w.aside.permitLineage(v, "n1")
		},
	} {
		w, v := losingReplica(t)
		prepare(w, v)
		err := errors.Join(os.Remove(w.files().replicaPath(theID)), w.aside.keepBeforeOpen(v, "n1"))
		if err != nil || len(w.aside.list()) > 0 {
			t.Errorf("%s: set aside: %v, error: %v", name, w.aside.list(), err)
		}
	}
}
