package objectstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"sync"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// directory is a Store in an existing directory. The directory itself is never created, because its
// filesystem may not be mounted.
type directory struct {
	root string
	// original describes root as it was at the first access.
	original func() (fs.FileInfo, error)
}

func newDirectory(root string) *directory {
	return &directory{root, sync.OnceValues(func() (fs.FileInfo, error) { return os.Stat(root) })}
}

// checkRoot returns an error if the directory has been unmounted or replaced. Writes would otherwise
// fill the filesystem of the mount point.
func (d *directory) checkRoot() error {
	original, err := d.original()
	if err != nil {
		return err
	}
	current, err := os.Stat(d.root)
	if err == nil && !os.SameFile(original, current) {
		return fmt.Errorf("the directory %s was unmounted or replaced", d.root)
	}
	return err
}

func (d *directory) path(name string) string { return filepath.Join(d.root, name) }

// ifMissing returns instead if err means that a name does not exist although the directory does.
func (d *directory) ifMissing(err, instead error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return cmp.Or(d.checkRoot(), instead)
}

// makeDir creates a subdirectory and its parents durably.
func (d *directory) makeDir(dir string) error {
	if _, err := os.Stat(d.path(dir)); dir == "." || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.makeDir(path.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(d.path(dir), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return durable.SyncDir(d.path(path.Dir(dir)))
}

func (d *directory) Put(_ context.Context, name string, data []byte) error {
	if err := d.checkRoot(); err != nil {
		return err
	}
	if err := d.makeDir(path.Dir(name)); err != nil {
		return err
	}
	return durable.WriteFile(d.path(name), data, 0o600)
}

func (d *directory) Get(_ context.Context, name string, limit int64) ([]byte, error) {
	if err := d.checkRoot(); err != nil {
		return nil, err
	}
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, d.ifMissing(err, ErrNotFound)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	return readObject(f, info.Size(), limit)
}

func (d *directory) List(_ context.Context, dir string) (out []Entry, err error) {
	files, err := os.ReadDir(d.path(dir))
	if err != nil {
		return nil, d.ifMissing(err, nil)
	}
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			out = append(out, Entry{Name: f.Name(), Size: info.Size()})
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return out, nil
}

func (d *directory) Delete(_ context.Context, name string) error {
	if err := os.Remove(d.path(name)); err != nil {
		return d.ifMissing(err, nil)
	}
	return durable.SyncDir(d.path(path.Dir(name)))
}

func (d *directory) DeleteDir(_ context.Context, dir string) error { return os.RemoveAll(d.path(dir)) }

// Names is like Store.List, but returns only the names, in any order. That spares a directory one system call
// for each entry.
func Names(ctx context.Context, s Store, dir string) (names []string, err error) {
	if d, ok := s.(*directory); ok {
		f, err := os.Open(d.path(dir))
		if err != nil {
			return nil, d.ifMissing(err, nil)
		}
		defer f.Close()
		return f.Readdirnames(0)
	}
	entries, err := s.List(ctx, dir)
	for _, e := range entries {
		names = append(names, e.Name)
	}
	return names, err
}
