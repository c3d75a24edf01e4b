// Package rawdev opens shared disks with direct I/O, bypassing the page cache, so that each machine
// sees the writes of the others.
package rawdev

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
)

// ErrKind means that a path is neither a block device nor a regular file.
var ErrKind = errors.New("not a block device or a regular file")

// Open opens a block device or, for tests and tools, a regular file. Writes are durable when they
// return. sector is the device's logical block size, or 0 for a file. Reads and writes must cover
// whole sectors and use buffers aligned to 4096 bytes.
func Open(path string, write bool) (f *os.File, sector int, err error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, 0, err
	}
	flags := unix.O_CLOEXEC | unix.O_DSYNC
	if write {
		flags |= os.O_RDWR
	}
	block := st.Mode()&os.ModeDevice != 0 && st.Mode()&os.ModeCharDevice == 0
	switch {
	case block:
		flags |= unix.O_DIRECT
	case !st.Mode().IsRegular():
		return nil, 0, fmt.Errorf("open %s: %w", path, ErrKind)
	}
	if f, err = os.OpenFile(path, flags, 0); err != nil || !block {
		return f, 0, err
	}
	if sector, err = unix.IoctlGetInt(int(f.Fd()), unix.BLKSSZGET); err != nil {
		return nil, 0, errors.Join(fmt.Errorf("get the sector size of %s: %w", path, err), f.Close())
	}
	return f, sector, nil
}

// Lock prevents clusterd from serving a regular file until f is closed. If clusterd is already
// serving the file, Lock returns EBUSY, as O_EXCL does for a block device.
func Lock(f *os.File) error {
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		return err
	}
	if err = filelock.Try(f, filelock.Shared); errors.Is(err, filelock.ErrHeld) {
		return &os.PathError{Op: "open", Path: f.Name(), Err: unix.EBUSY}
	}
	return nil // clusterd serves no files from a filesystem without locks
}

// Unused returns EBUSY if the device or file is mounted or is being served by clusterd.
func Unused(f *os.File) error {
	if st, err := f.Stat(); err != nil || st.Mode().IsRegular() {
		return errors.Join(err, Lock(f))
	}
	fd, err := unix.Open(f.Name(), unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: f.Name(), Err: err}
	}
	return unix.Close(fd)
}
