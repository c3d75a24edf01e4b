package storage

import (
	"errors"
	"io/fs"
	"os"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/durable"
)

// The replica that replaces a set-aside replica starts empty, although the record of its volume lists it
// as merely outdated. A mark tells it from a replica that has only lost its metadata (SAFETY §1.49).

// unfilledMarkPath returns the path of the file that exists until a resync has filled such a replica.
func (f volumeFiles) unfilledMarkPath(uuid string) string { return f.path(uuid, ".unfilled") }

// isUnfilled reports whether a replica is marked as empty, or has yet to be created.
func (f volumeFiles) isUnfilled(uuid string) bool {
	_, unfilled := os.Lstat(f.unfilledMarkPath(uuid))
	_, rebuild := os.Lstat(f.rebuildMarkPath(uuid))
	return unfilled == nil || rebuild == nil
}

// endRebuild replaces the permission to create a replica, whose files exist now, with that mark.
func (f volumeFiles) endRebuild(uuid string) error {
	return durable.Move(f.rebuildMarkPath(uuid), f.unfilledMarkPath(uuid))
}

// unmarkWhenFilled removes the mark of a replica that has become complete.
func (w *worker) unmarkWhenFilled(v *volume) {
	if !v.unfilled || v.member == nil || v.member.rep.State().Blank {
		return
	}
	v.unfilled = false
	if err := os.Remove(w.files().unfilledMarkPath(v.uuid)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.log.Warn("cannot remove the marker file of a replica that was empty", zap.String("uuid", v.uuid), zap.Error(err))
	}
}
