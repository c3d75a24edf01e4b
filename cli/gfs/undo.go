package gfs

import (
	"errors"
	"fmt"
	"os"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/undo"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// repairWithUndo runs a repair and records the overwritten data in an undo file at path.
func (a *App) repairWithUndo(name, target string, d disk.Device, path string, quiet bool, repair func(disk.Device) int) int {
	r, err := undo.Record(d, path)
	if err != nil {
		if errors.Is(err, os.ErrExist) {
			err = fmt.Errorf("%s already exists and may be needed to undo an earlier repair; specify a new file", path)
		}
		fmt.Fprintf(a.Err, "%s: %v\n", name, err)
		return fsckUsage
	}
	rc := repair(r)
	n := r.Kept()
	if err := r.Close(); err != nil {
		fmt.Fprintf(a.Err, "%s: close %s: %v\n", name, path, err)
		return fsckError
	}
	switch {
	case n == 0: // nothing was overwritten
		if err := os.Remove(path); err != nil {
			fmt.Fprintf(a.Err, "%s: %v\n", name, err)
		}
	case !quiet:
		fmt.Fprintf(a.Out, "To undo this repair, run: %s\n", advice.Shell("%s --undo-from %s %s", name, path, target))
	}
	return rc
}

// undoRepair rolls back a repair from the undo file at path.
func (a *App) undoRepair(name, target string, d disk.Device, path string, mode fsckMode) int {
	// Restore reports an unreadable file. An old file may undo a repair that overwrote other content.
	detects, _ := undo.DetectsChanges(path)
	if detects && !mode.ignoreSignatures {
		if rc, bad := a.fsckFailed(name, target, fsck.CheckSignatures(d)); bad {
			return rc
		}
	}
	n, err := undo.Restore(d, path)
	if errors.Is(err, undo.ErrChanged) {
		fmt.Fprintf(a.Err, "%s: %s: %v\nThe undo would corrupt the filesystem, so nothing was written.\n"+
			"next: to return to an earlier state, roll back a snapshot or restore a backup\n", name, target, err)
		return fsckUsage
	}
	if err != nil {
		fmt.Fprintf(a.Err, "%s: %s: %v\n", name, target, err)
		if errors.Is(err, undo.ErrFile) || errors.Is(err, undo.ErrDevice) || errors.Is(err, os.ErrNotExist) {
			return fsckUsage
		}
		return fsckError
	}
	if !detects {
		fmt.Fprintf(a.Err, "%s: warning: %s was written by an older release and does not record the state after the repair. "+
			"If the filesystem was changed after the repair, it is now inconsistent.\nnext: %[1]s -n %[3]s\n", name, path, target)
	}
	if !mode.quiet {
		fmt.Fprintf(a.Out, "%s: repair undone, %d bytes restored.\n", target, n)
	}
	return fsckOK
}
