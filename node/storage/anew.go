package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// A node whose log was set aside may have served volumes in a history that is over. Epochs,
// dirty maps and promises of that one mean nothing in the cluster's: a block that was
// written only there is in no map of today's primary.

// beginAnew forgets the promises of a history that is over. It comes before they are read.
func (w *worker) beginAnew() error {
	if _, err := os.Stat(link.AnewFile(w.cfg.DataDir)); err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return fmt.Errorf("begin anew after the log was set aside: %w", err)
	}
	if err := os.Remove(promisesPath(w.cfg.DataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("begin anew after the log was set aside: %w", err)
	}
	w.anew = true
	return nil
}

// forgetCopies has every copy that is not in sync in the cluster's state compared as a whole.
// It comes before the first copy is opened. An error keeps all of them closed.
func (w *worker) forgetCopies(d *desired) error {
	if !w.anew || d.inc == 0 {
		return nil
	}
	for _, v := range d.storage.Volumes {
		if err := w.forgetCopy(v, d.node); err != nil {
			return err
		}
	}
	if err := w.suspectOthers(d); err != nil {
		return fmt.Errorf("begin anew with the copies of deleted volumes: %w", err)
	}
	if err := os.Remove(link.AnewFile(w.cfg.DataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("forget what the copies knew: %w", err)
	}
	w.anew = false
	return nil
}

// forgetCopy is forgetCopies for one volume.
func (w *worker) forgetCopy(v *fsmstorage.Volume, node string) error {
	// A forced quorum has all replicas compared in full, by means of a new lineage (SAFETY §1.35).
	known, err := meta.Peek(w.replicaPath(v.Config.UUID), v.Config.UUID)
	compared := err == nil && known.UUID != "" && v.Config.RolledBack() && known.Lineage != v.Config.Lineage && known.Epoch < v.Config.Epoch
	switch {
	case v.Unproven():
		return nil // what the copies know says which one is the truth
	case compared && (v.Config.InSync(node) && known.InSync(node) || v.Config.CompletedIn(&known, node)):
		return nil // the metadata shows that this replica is complete, and it may be the only one
	case v.Config.InSync(node) && compared:
		// The discarded history was resynchronizing this replica. Without its metadata it does not serve.
	case v.Config.InSync(node):
		return w.disown(v, node)
	case !slices.Contains(v.Config.Members(), node):
		// The discarded history may have moved the only replica here. Its metadata stays for
		// force-promote, and is forgotten if the node gets a replica in the ordinary way.
		if _, err := os.Stat(w.replicaPath(v.Config.UUID)); err != nil {
			return nil //nolint:nilerr // there is no replica here
		}
		return durable.WriteFile(w.suspectPath(v.Config.UUID), []byte("discarded\n"), 0o600)
	}
	err = os.Remove(w.replicaPath(v.Config.UUID))
	switch {
	case err == nil:
		w.log.Info("this copy lived in a history that is over: it is compared as a whole",
			zap.String("volume", v.Name))
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("forget what the copy of %s knew: %w", v.Name, err)
	}
	return nil
}

// suspectPath is a file beside a copy that lived in a history that is over, of a volume that was
// deleted when this was found. It may be taken back.
func (w *worker) suspectPath(uuid string) string {
	return filepath.Join(w.cfg.VolumeDir(), uuid+link.DiscardedSuffix)
}

// suspectOthers marks the copies of volumes that the state does not have.
func (w *worker) suspectOthers(d *desired) error {
	files, err := os.ReadDir(w.cfg.VolumeDir())
	if err != nil {
		return err
	}
	for _, f := range files {
		id, ok := strings.CutSuffix(f.Name(), filepath.Ext(w.replicaPath("")))
		if !ok || d.storage.Volumes[id] != nil {
			continue
		}
		if err := durable.WriteFile(w.suspectPath(id), nil, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// clearCopy does for a copy that is marked what forgetCopies would have done.
func (w *worker) clearCopy(v *fsmstorage.Volume, node string) error {
	mark := w.suspectPath(v.Config.UUID)
	// The choice of the newest replica of an unproven volume needs the mark.
	if _, err := os.Stat(mark); errors.Is(err, fs.ErrNotExist) || v.Unproven() {
		return nil
	}
	if err := w.forgetCopy(v, node); err != nil {
		return err
	}
	return os.Remove(mark)
}

// unmarkWhenProven removes the mark of a replica once the newest replica of its volume is chosen.
// This one is then either the chosen one, or is compared with it in full.
func (w *worker) unmarkWhenProven(v *volume, rec *fsmstorage.Volume) {
	was := v.unproven
	if v.unproven = rec.Unproven(); !was || v.unproven {
		return
	}
	if err := os.Remove(w.suspectPath(v.uuid)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.log.Warn("cannot remove the mark of a discarded replica", zap.String("volume", rec.Name), zap.Error(err))
	}
}

// givenUp is the lineage of copies whose history is over: the next primary compares all of
// them, as it does with every copy of another lineage (SAFETY §1.25).
const givenUp = "given-up"

// disown deals with a copy that is in sync in the cluster's state, and has gone on in the
// history that is over. So may the others have, each in its own way: the primary's counts.
// Nothing is forgotten that would keep this one from serving if it is the last. It is needed after an
// arbitration and after a forced quorum of release 0.2.0 or older, which begin no new lineage.
func (w *worker) disown(v *fsmstorage.Volume, node string) error {
	c := &v.Config
	path := w.replicaPath(c.UUID)
	known, err := meta.Peek(path, c.UUID)
	if err != nil || known.UUID == "" || c.Primary == node {
		return nil //nolint:nilerr // opening it says what is wrong
	}
	// Both histories number their epochs from where they parted: only the very same one says
	// that this copy did not go on.
	if known.Epoch == c.Epoch && known.Primary == c.Primary && known.Incarnation == c.Incarnation && slices.Equal(known.ISR, c.ISR) {
		return nil
	}
	f, err := meta.Open(path, c.UUID)
	if err != nil {
		return fmt.Errorf("begin anew with the copy of %s: %w", v.Name, err)
	}
	err = f.Apply(&core.Persist{Promised: c.Epoch, Lineage: givenUp, Config: c, Sync: true})
	if err = errors.Join(err, f.Close(false)); err != nil {
		return fmt.Errorf("begin anew with the copy of %s: %w", v.Name, err)
	}
	w.log.Info("this copy may have gone on in a history that is over: it is compared as a whole", zap.String("volume", v.Name),
		zap.Uint64("epoch", known.Epoch), zap.Uint64("record", c.Epoch))
	return nil
}
