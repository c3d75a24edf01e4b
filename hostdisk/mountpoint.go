package hostdisk

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (h *Host) protect(w *Wish)   { h.setProtection(w, true) }
func (h *Host) unprotect(w *Wish) { h.setProtection(w, false) }

// setProtection sets or clears the immutable attribute of a mount point for which w.Protect is set.
// A failure is only logged, because not every filesystem has the attribute.
func (h *Host) setProtection(w *Wish, on bool) {
	if !w.Protect || w.Mount == "" {
		return
	}
	if err := mountdir.Protect(w.Mount, on); err != nil {
		h.log("%v", err)
	}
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
