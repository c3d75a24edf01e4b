package diskimage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// Output is a file that gets its name only when it is complete. Only its owner can read it.
type Output struct {
	*os.File
	path    string
	replace bool
}

// Create creates a temporary file next to path. Unless replace is set, an existing file at path is
// an error that matches fs.ErrExist. The caller must call Discard, even after Commit.
func Create(path string, replace bool) (*Output, error) {
	o := &Output{path: path, replace: replace}
	err := o.checkPath()
	if err != nil {
		return nil, err
	}
	if o.File, err = os.CreateTemp(filepath.Dir(path), "export-*.partial"); err != nil {
		return nil, fmt.Errorf("create %s: %w", path, errors.Unwrap(err))
	}
	return o, nil
}

func (o *Output) checkPath() error {
	switch st, err := os.Lstat(o.path); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case !st.Mode().IsRegular():
		return fmt.Errorf("create %s: the path exists, and is not a regular file", o.path)
	case !o.replace:
		return fmt.Errorf("create %s: %w", o.path, fs.ErrExist)
	}
	return nil
}

// Commit makes the file durable, closes it and gives it its name.
func (o *Output) Commit() error {
	if err := errors.Join(o.Sync(), o.Close(), o.checkPath()); err != nil {
		return err
	}
	move := durable.MoveNew
	if o.replace {
		move = durable.Move
	}
	if err := move(o.Name(), o.path); err != nil {
		return fmt.Errorf("create %s: %w", o.path, err)
	}
	return nil
}

// Discard removes the file unless Commit has given it its name.
func (o *Output) Discard() {
	_, _ = o.Close(), os.Remove(o.Name()) // both fail after Commit
}
