package volumedir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// LostItsDisk reports whether the volume directory has been on a disk of its own, and is now on the filesystem of the
// data directory or on the root filesystem. Check does not notice that if the directory is a bind mount of an empty mount
// point, or if its path has changed. The state ends when an operator accepts the directory.
func (d Dir) LostItsDisk() bool {
	_, err := os.Lstat(filepath.Join(d.DataDir, hadDiskFile))
	return !errors.Is(err, fs.ErrNotExist) && !d.hasOwnDisk()
}

// recordDisk creates or removes the file by which LostItsDisk knows the past.
func (d Dir) recordDisk() (err error) {
	path := filepath.Join(d.DataDir, hadDiskFile)
	_, missing := os.Lstat(path)
	switch own := d.hasOwnDisk(); {
	case own && missing != nil:
		err = durable.WriteFile(path, nil, 0o600)
	case !own && d.accepted():
		err = os.RemoveAll(path)
	}
	if err != nil {
		return fmt.Errorf("record the disk of %s: %w", d.Path, err)
	}
	return nil
}

func (d Dir) hasOwnDisk() bool {
	deviceOf := d.deviceOf
	if deviceOf == nil {
		deviceOf = device
	}
	own, err := deviceOf(d.Path)
	data, dataErr := deviceOf(d.DataDir)
	root, rootErr := deviceOf("/")
	return errors.Join(err, dataErr, rootErr) == nil && own != data && own != root
}

func device(path string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	return st.Dev, err
}
