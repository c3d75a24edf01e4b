package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// SpareSuffix follows the name of a file in the name of its spare.
const SpareSuffix = ".spare"

// spareSize is the size of a new spare, in bytes.
const spareSize = 16 << 10

// KeepSpare gives path a spare file, whose disk blocks WriteFileOrSpare uses when the filesystem is full. It does
// nothing if the spare exists.
func KeepSpare(path string) error {
	if _, err := os.Lstat(path + SpareSuffix); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return WriteFile(path+SpareSuffix, make([]byte, spareSize), 0o600)
}

// WriteFileOrSpare is like WriteFile, but also works on a full filesystem, where it overwrites the spare and exchanges
// it with the file. The content must then fit into the blocks of the spare, and the filesystem must overwrite in
// place, which btrfs and ZFS do not. Calls for one path must not overlap.
func WriteFileOrSpare(path string, b []byte, perm os.FileMode) error {
	err := WriteFile(path, b, perm)
	if err == nil {
		_ = KeepSpare(path) // the next call tries again
	} else if (errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)) && writeThroughSpare(path, b, perm) == nil {
		return nil
	}
	return err
}

func writeThroughSpare(path string, b []byte, perm os.FileMode) error {
	spare := path + SpareSuffix
	f, err := os.OpenFile(spare, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Truncate(int64(len(b))), f.Chmod(perm), f.Sync(), f.Close()); err != nil {
		return err
	}
	err = unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.ENOENT) {
		err = os.Rename(spare, path)
	}
	if err == nil {
		err = SyncDir(filepath.Dir(path))
	}
	if err == nil {
		clearSpare(spare)
	}
	return err
}

// clearSpare overwrites the former content of a file with zeros, because it may have keys.
func clearSpare(spare string) {
	f, err := os.OpenFile(spare, os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil {
		_, _ = f.Write(make([]byte, info.Size())) // the new content is durable in any case
	}
}

// RemoveKeepingSpare is like os.Remove, but turns the file into its spare if a write has used the spare up.
func RemoveKeepingSpare(path string) error {
	if unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, path+SpareSuffix, unix.RENAME_NOREPLACE) == nil {
		return nil
	}
	return os.Remove(path)
}
