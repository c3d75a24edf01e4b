// Package durable writes small files atomically. After a power failure, a file has either its
// complete old content or its complete new content.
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
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	if _, err = f.Write(b); err == nil {
		err = f.Chmod(perm)
	}
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}
	if err = os.Rename(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(dir)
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
