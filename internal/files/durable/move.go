package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Move renames a file or a directory, and syncs the directories of both names. It replaces a file
// that has the new name.
func Move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return syncParents(from, to)
}

// MoveNew is like Move, but returns an error that matches fs.ErrExist instead of replacing a file.
// NFS cannot make that check, so the caller must also check the new name beforehand.
func MoveNew(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	switch {
	case err == nil:
		return syncParents(from, to)
	case errors.Is(err, fs.ErrExist):
		return err
	}
	return Move(from, to)
}

// syncParents syncs the new name first, so that a power failure cannot leave the file without one.
func syncParents(from, to string) error {
	err := SyncDir(filepath.Dir(to))
	if err == nil && filepath.Dir(from) != filepath.Dir(to) {
		err = SyncDir(filepath.Dir(from))
	}
	return err
}
