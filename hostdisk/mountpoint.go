package hostdisk

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
)

// flagImmutable is FS_IMMUTABLE_FL, the attribute that chattr +i sets.
const flagImmutable = 0x10

func (h *Host) protect(w *Wish)   { h.setProtection(w, true) }
func (h *Host) unprotect(w *Wish) { h.setProtection(w, false) }

// setProtection sets or clears the immutable attribute of a mount point for which w.Protect is set.
// It does nothing while a filesystem is mounted there, because it would change that filesystem's
// root. A failure is only logged, because not every filesystem has the attribute.
func (h *Host) setProtection(w *Wish, on bool) {
	if !w.Protect || w.Mount == "" || deviceMountedOn(w.Mount) != "" {
		return
	}
	if err := setImmutable(w.Mount, on); err != nil && !errors.Is(err, os.ErrNotExist) {
		h.log("cannot change the immutable attribute of %s: %v", w.Mount, err)
	}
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

// CheckIdle returns an error if a process or another mount keeps the disk of a volume from being
// unmounted, in any mount namespace that has a process. It unmounts nothing. Calls for one disk must
// not be concurrent.
func CheckIdle(volume, wwid string) error {
	dir := Inspect(volume, wwid).Mount
	if dir == "" {
		return nil
	}
	return checkIdle(deviceNumber(mapOf(wwid)), dir)
}

// checkIdle is CheckIdle for the device MAJOR:MINOR that is mounted on dir.
func checkIdle(dev, dir string) error {
	for _, m := range mountsOf(dev) {
		if m.dir != dir {
			return api.Errorf(api.CodeConflict, advice.Shell("umount %s", m.dir), "the filesystem is also mounted on %s", m.dir)
		}
	}
	if err := checkUnused(dir); err != nil {
		return err
	}
	return procfs("/proc").checkOtherNamespaces(dev, dir)
}

// checkUnused returns an error if a process or a nested mount uses the mount on dir.
func checkUnused(dir string) error {
	// MNT_EXPIRE only marks an idle mount, unless the mount is already marked. Any access removes the
	// mark.
	removeMark := func() { _, _ = os.Readlink(dir) }
	removeMark()
	defer removeMark()
	switch err := unix.Unmount(dir, unix.MNT_EXPIRE); {
	case errors.Is(err, unix.EBUSY):
		return api.Errorf(api.CodeConflict, advice.Shell("fuser -vm %s", dir), "%s is in use", dir)
	case err != nil && !errors.Is(err, unix.EAGAIN):
		return fmt.Errorf("check whether %s is in use: %w", dir, err)
	}
	return nil
}
