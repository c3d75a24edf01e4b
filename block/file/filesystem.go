package file

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// filesystem holds the properties of the underlying filesystem that the store depends on.
type filesystem struct {
	// trulyDirect is set if O_DIRECT always bypasses the cache and io_submit does not wait for the
	// I/O. btrfs and ZFS accept the flag, and may still cache a write or run it synchronously.
	trulyDirect bool
	// copyOnWrite is set if an overwrite needs new blocks.
	copyOnWrite bool
	// sysfs is the directory in /sys/fs that lists the mounted disks of this type.
	sysfs string
}

const zfsMagic = 0x2fc12fc1

func filesystemOf(fd int) filesystem {
	var st unix.Statfs_t
	if unix.Fstatfs(fd, &st) != nil {
		return filesystem{}
	}
	switch uint32(st.Type) {
	case unix.EXT4_SUPER_MAGIC:
		return filesystem{trulyDirect: true, sysfs: "ext4"}
	case unix.XFS_SUPER_MAGIC:
		return filesystem{trulyDirect: true, sysfs: "xfs"}
	case unix.BTRFS_SUPER_MAGIC, unix.BCACHEFS_SUPER_MAGIC, zfsMagic:
		return filesystem{copyOnWrite: true}
	}
	return filesystem{}
}

// uncached reports whether no write of the store can be in the page cache.
func (s *File) uncached() bool { return s.direct && (s.blockDev || s.fs.trulyDirect) }

// Mount identifies the current mount of the file's filesystem within this boot. A filesystem that
// was shut down and mounted again has lost its unflushed writes, as after a power loss. Mount
// returns "" for filesystems other than ext4 and XFS, because they do not expose this.
func (s *File) Mount() string {
	var st unix.Stat_t
	if s.fs.sysfs == "" || s.blockDev || unix.Fstat(s.fd, &st) != nil {
		return ""
	}
	disk, err := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)))
	// The kernel creates this directory at each first mount, and never reuses its inode number.
	if err != nil || unix.Stat(filepath.Join("/sys/fs", s.fs.sysfs, filepath.Base(disk)), &st) != nil {
		return ""
	}
	return strconv.FormatUint(st.Ino, 10)
}
