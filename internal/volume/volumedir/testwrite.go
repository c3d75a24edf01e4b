package volumedir

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// TestWrite returns an error if the directory cannot take a replica. It writes a block to an unnamed
// temporary file and syncs it, unless the error matches ErrUnmounted.
func (d Dir) TestWrite() error {
	if err := d.Check(); errors.Is(err, ErrUnmounted) {
		return err
	}
	fd, err := unix.Open(d.Path, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EISDIR) {
		return nil // skip the test on a filesystem without O_TMPFILE
	}
	if err != nil {
		return &os.PathError{Op: "write to", Path: d.Path, Err: err}
	}
	f := os.NewFile(uintptr(fd), d.Path)
	if _, err = f.Write(make([]byte, 4096)); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
