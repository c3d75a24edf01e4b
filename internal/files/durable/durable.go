// Package durable writes small files atomically. After a power failure, a file has either its
// complete old content or its complete new content. The functions that do not sync give that
// guarantee only if a process is killed, which is enough for files that a reboot makes meaningless.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// temporarySuffix and a random number follow the name of a file in the name of its temporary file.
const temporarySuffix = ".new"

// WriteFile replaces the content of path with b. It writes and syncs a temporary file, renames it,
// and syncs the directory. If it fails before the rename, the old file is unchanged.
func WriteFile(path string, b []byte, perm os.FileMode) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("write %s: %w", path, err)
		}
	}()
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, filepath.Base(path)+temporarySuffix+"*")
	if err != nil {
		return err
	}
	if err := writeAndRename(f, path, b, perm, true); err != nil {
		return err
	}
	return SyncDir(dir)
}

// Replace is like WriteFile, but syncs nothing. Its temporary file is hidden, so that programs that
// read the whole directory skip it.
func Replace(path string, b []byte, perm os.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), temporarySuffix+"-*")
	if err != nil {
		return err
	}
	return writeAndRename(f, path, b, perm, false)
}

// ReplaceVia is like Replace for a file that only its owner can read. It uses the temporary file
// tmp, so the next call reuses a file that a killed process has left, and calls must not overlap.
// If sync is set, it syncs the content before the rename, but not the directory.
func ReplaceVia(tmp, path string, b []byte, sync bool) error {
	f, err := os.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return writeAndRename(f, path, b, 0o600, sync)
}

// writeAndRename fills and closes the temporary file f, and renames it to path. After a failure, it
// removes the temporary file.
func writeAndRename(f *os.File, path string, b []byte, perm os.FileMode, sync bool) error {
	_, err := f.Write(b)
	if err == nil {
		err = f.Chmod(perm)
	}
	if err == nil && sync {
		err = f.Sync()
	}
	cerr := f.Close()
	if err == nil {
		err = cerr
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// CreateVia is like ReplaceVia for a file that stays open. The file gets its name only after prepare
// has succeeded, for example in filling and locking it. CreateVia itself syncs nothing.
func CreateVia(tmp, path string, prepare func(*os.File) error) (*os.File, error) {
	f, err := os.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	err = prepare(f)
	if err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(tmp), f.Close())
	}
	return f, nil
}

// RemoveTemporary deletes the temporary files that a crash during WriteFile has left for path. It
// must not run concurrently with a WriteFile of the same path.
func RemoveTemporary(path string) error {
	dir := filepath.Dir(path)
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		number, ok := strings.CutPrefix(e.Name(), filepath.Base(path)+temporarySuffix)
		if ok && number != "" && strings.Trim(number, "0123456789") == "" {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// SyncDir makes the directory entries of dir durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// Wipe overwrites a file and then removes it. On storage that writes in place, the blocks no longer
// hold the content. A missing file is not an error.
func Wipe(path string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("destroy %s: %w", path, err)
		}
	}()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	fi, err := f.Stat()
	if err == nil {
		_, err = f.WriteAt(make([]byte, fi.Size()), 0)
	}
	if err == nil {
		err = f.Sync()
	}
	// Removing the file may succeed even if overwriting it has failed.
	err = errors.Join(err, f.Close(), os.Remove(path))
	return errors.Join(err, SyncDir(filepath.Dir(path)))
}
