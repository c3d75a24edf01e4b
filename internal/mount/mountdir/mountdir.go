// Package mountdir checks and protects the directory on which a filesystem is to be mounted.
package mountdir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// Resolve returns dir without symbolic links, as the kernel lists it once it is a mount point. The
// last elements of dir need not exist.
func Resolve(dir string) (string, error) {
	rest := ""
	for dir = filepath.Clean(dir); ; dir = filepath.Dir(dir) {
		to, err := filepath.EvalSymlinks(dir)
		if err == nil {
			return filepath.Join(to, rest), nil
		}
		if _, missing := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) || missing == nil {
			return "", err
		}
		rest = filepath.Join(filepath.Base(dir), rest)
	}
}

// DeviceOn returns MAJOR:MINOR of the device that is mounted on dir, or "" if there is none. It reads
// only the kernel's table, so it does not block on a filesystem that hangs.
func DeviceOn(dir string) (device string) {
	table, _ := os.ReadFile("/proc/self/mountinfo") // without /proc, no mount is known
	for _, m := range mounttable.Parse(string(table), nil) {
		if m.Mountpoint == dir {
			device = fmt.Sprintf("%d:%d", m.Major, m.Minor) // the last entry is the topmost mount
		}
	}
	return device
}

// Check returns an error if a mount on dir would hide files, or a filesystem other than that of the
// device MAJOR:MINOR.
func Check(dir, device string) error {
	dir, err := Resolve(dir)
	if err != nil {
		return fmt.Errorf("invalid mount point: %w", err)
	}
	if on := DeviceOn(dir); on != "" {
		if on == device {
			return nil
		}
		return fmt.Errorf("another filesystem is mounted on %s", dir)
	}
	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory", dir)
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Readdirnames(1); !errors.Is(err, io.EOF) {
		return cmp.Or(err, fmt.Errorf("%s is not empty, and the mount would hide its files", dir))
	}
	return nil
}

// flagImmutable is FS_IMMUTABLE_FL, the attribute that chattr +i sets.
const flagImmutable = 0x10

// Protect sets or clears the immutable attribute of dir. It does nothing if dir is missing, or while a
// filesystem is mounted there, because it would change that filesystem's root.
func Protect(dir string, on bool) error {
	if DeviceOn(dir) != "" {
		return nil
	}
	if err := setImmutable(dir, on); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot change the immutable attribute of %s: %w", dir, err)
	}
	return nil
}

func setImmutable(dir string, on bool) error {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil || on == (flags&flagImmutable != 0) {
		return err
	}
	return unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(flags^flagImmutable))
}
