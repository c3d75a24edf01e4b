package storage

import (
	"errors"
	"fmt"
	"os"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A replica that is created for a resync starts empty. The record of its volume does not show that if the
// previous replica was set aside, or after a forced quorum or a restore. A mark therefore tells such a
// replica from one that is outdated or has lost its metadata (SAFETY §1.70).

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
	"promote another replica, or look for a set-aside replica with clusteradm volume adopt")

// checkFilled updates the mark before the replica on node is opened. It returns an error if the replica
// would serve although it is unfilled.
func (w *worker) checkFilled(rec *fsmstorage.Volume, node string) error {
	c, files := &rec.Config, w.files()
	switch {
	case !c.InSync(node) && !rec.Made(node) && rec.Store == "" && isMissing(files.storePath(c.UUID)):
		if err := durable.WriteFile(files.unfilledMarkPath(c.UUID), nil, 0o600); err != nil {
			return fmt.Errorf("mark the new replica as unfilled: %w", err)
		}
	case files.isUnfilled(c.UUID) && !w.unmarkIfFilled(rec, node) && c.InSync(node) && len(c.ISR) == 1:
		return errUnfilled
	}
	return nil
}

// unmarkIfFilled reports whether the marked replica on node has become complete, and then removes its mark.
func (w *worker) unmarkIfFilled(rec *fsmstorage.Volume, node string) bool {
	c, files := &rec.Config, w.files()
	known, err := meta.Look(files.replicaPath(c.UUID), c.UUID)
	// The record lists a joining replica before its metadata does. A forced quorum would have changed the lineage.
	joined := c.InSync(node) && len(c.ISR) > 1 && !rec.Unproven() && known.Config.Lineage == c.Lineage
	if err != nil || known.Boot == "" || !known.Config.InSync(node) && !joined {
		return false
	}
	if err := os.Remove(files.unfilledMarkPath(c.UUID)); err != nil {
		w.log.Warn("cannot remove the marker file of a filled replica", zap.String("volume", rec.Name), zap.Error(err))
	}
	return true
}
