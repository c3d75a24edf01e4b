package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A replica that is created for a resync starts empty. The record of its volume does not show that if the
// previous replica was set aside, or after a forced quorum or a restore. A mark therefore distinguishes
// such a replica from one that is outdated or has lost its metadata (SAFETY §1.70).

// unfilledMarkPath returns the path of the file that exists until a resync has filled the replica.
func (f volumeFiles) unfilledMarkPath(uuid string) string { return f.path(uuid, ".unfilled") }

// isUnfilled reports whether a replica is marked, or has yet to replace a set-aside replica.
func (f volumeFiles) isUnfilled(uuid string) bool {
	_, unfilled := os.Lstat(f.unfilledMarkPath(uuid))
	_, rebuild := os.Lstat(f.rebuildMarkPath(uuid))
	return unfilled == nil || rebuild == nil
}

// endRebuild replaces the permission to create a replica, whose files exist now, with the mark.
func (f volumeFiles) endRebuild(uuid string) error {
	return durable.Move(f.rebuildMarkPath(uuid), f.unfilledMarkPath(uuid))
}

var errUnfilled = errors.New("the replica was created for a resync that has not finished, and no other replica is in sync; " +
	"promote another replica, or look for a spare copy with clusteradm volume recover")

// checkFilled updates the mark before the replica on node is opened. It returns an error if the replica
// would serve although it is unfilled.
func (w *worker) checkFilled(rec *fsmstorage.Volume, node string) error {
	c, files := &rec.Config, w.files()
	switch {
	case !c.InSync(node) && !rec.Made(node) && rec.Store == "" && isMissing(files.storePath(c.UUID)):
		if err := durable.WriteFile(files.unfilledMarkPath(c.UUID), nil, 0o600); err != nil {
			return fmt.Errorf("mark the new replica as unfilled: %w", err)
		}
	case !files.isUnfilled(c.UUID) || w.aside.unmarkIfFilled(rec, node) || !c.InSync(node):
	case len(c.ISR) == 1:
		return errUnfilled
	default:
		// Empty metadata would pass for that of a new volume. Without it, the replica never takes over.
		if known, err := meta.Peek(files.replicaPath(c.UUID), c.UUID); err == nil && known.UUID == "" {
			return os.Remove(files.replicaPath(c.UUID))
		}
	}
	return nil
}

// fillState is what the worker knows about the mark of a replica.
type fillState struct {
	marked atomic.Bool
	epoch  uint64 // of the record with which the worker's loop has last started a check
}

// updateFillMark checks an open, marked replica once in each epoch. It does so in the background, because a
// stalled disk must not block the other volumes.
func (w *worker) updateFillMark(node string, v *volume, rec *fsmstorage.Volume) {
	if !v.fill.marked.Load() || v.member == nil || v.fill.epoch == rec.Config.Epoch {
		return
	}
	v.fill.epoch = rec.Config.Epoch
	w.wg.Go(func() {
		if w.aside.unmarkIfFilled(rec, node) {
			v.fill.marked.Store(false)
			w.checkVolume(v.uuid)
		}
	})
}

// hasJoined reports whether the replica on node, whose metadata has the configuration known, has been in sync.
func hasJoined(rec *fsmstorage.Volume, node string, known *core.Config) bool {
	c := &rec.Config
	if known.InSync(node) {
		return true
	}
	// The record has a join before the metadata does, unless the record was restored or forced.
	if rec.Unproven() || known.Lineage != c.Lineage {
		return false
	}
	was, is := known.Other(node), c.Other(node)
	leftAgain := was != nil && is != nil && is.State != core.NewCopy && is.Since > was.Since
	return leftAgain || c.InSync(node) && len(c.ISR) > 1
}

// unmarkIfFilled reports whether the marked replica on node has become complete, and then removes its mark.
func (sa *setAsideStore) unmarkIfFilled(rec *fsmstorage.Volume, node string) bool {
	c, files := &rec.Config, sa.files()
	known, err := meta.Look(files.replicaPath(c.UUID), c.UUID)
	if err != nil || known.Boot == "" || !hasJoined(rec, node, &known.Config) {
		return false
	}
	err = errors.Join(os.Remove(files.unfilledMarkPath(c.UUID)), durable.SyncDir(files.dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		sa.log.Warn("cannot remove the marker file of a filled replica", zap.String("volume", rec.Name), zap.Error(err))
	}
	return true
}
