package testreaper

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// removeTree removes a path and everything below it. It unmounts what is mounted there, and never
// enters a mount or follows a symbolic link.
func removeTree(path string) error {
	parent, err := unix.Openat2(unix.AT_FDCWD, filepath.Dir(path),
		&unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return removalError(path, err)
	}
	defer unix.Close(parent)
	return removeEntry(parent, path)
}

// removeEntry removes the last element of path from the directory parent.
func removeEntry(parent int, path string) error {
	name := filepath.Base(path)
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV}
	dir, err := unix.Openat2(parent, name, how)
	for errors.Is(err, unix.EXDEV) { // mounts can be stacked
		if err := unmount(parent, path); err != nil {
			return fmt.Errorf("unmount %s: %w", path, err)
		}
		dir, err = unix.Openat2(parent, name, how)
	}
	if errors.Is(err, unix.ENOTDIR) {
		return removalError(path, unix.Unlinkat(parent, name, 0))
	}
	if err != nil {
		return removalError(path, err)
	}
	defer unix.Close(dir)

	_ = unix.Chmod(fdPath(dir), 0o700) // an ordinary user cannot empty a read-only directory
	entries, failed := os.ReadDir(fdPath(dir))
	for _, entry := range entries {
		failed = errors.Join(failed, removeEntry(dir, filepath.Join(path, entry.Name())))
	}
	// Only this result counts, because a cgroup is removed together with its files.
	if err := removalError(path, unix.Unlinkat(parent, name, unix.AT_REMOVEDIR)); err != nil {
		return errors.Join(failed, err)
	}
	return nil
}

func removalError(path string, err error) error {
	if err == nil || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("remove %s: %w", path, err)
}

// unmount detaches the top mount on the last element of path, with the mounts below it.
func unmount(parent int, path string) error {
	mount, err := unix.Openat(parent, filepath.Base(path), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	// Otherwise the unmounts in a recursive bind mount would propagate to the original.
	err = unix.Mount("", fdPath(mount), "", unix.MS_REC|unix.MS_PRIVATE, "")
	if errors.Is(err, unix.EPERM) { // an ordinary user can only have mounted a FUSE filesystem
		return exec.Command("fusermount3", "-u", "-z", path).Run()
	}
	if err != nil {
		return err
	}
	return unix.Unmount(fdPath(mount), unix.MNT_DETACH)
}
