package hostdisk

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Bits in the exit status of e2fsck.
const (
	fsckRepaired    = 1 | 2 // errors were corrected
	fsckUncorrected = 4     // also set if e2fsck has not reached the end of its check
	fsckOperational = 8     // e2fsck could not check the filesystem, for example because of an unknown feature
)

// fsckTooOld is what e2fsck prints if it does not know a feature. It has the same exit status for a
// damaged superblock or journal.
const fsckTooOld = "has unsupported feature(s):"

func isExt(kind string) bool { return kind == "ext2" || kind == "ext3" || kind == "ext4" }

// mountTime limits the mount that follows a check.
const mountTime = 10 * time.Minute

func needsFsck(w *Wish, d *Disk) bool {
	return isExt(d.Filesystem) && !slices.Contains(mountopt.Split(w.Options), "ro")
}

// checkAndMount checks and mounts an ext filesystem. It ignores the deadline of ctx, because an
// interrupted check restarts from the beginning, so a large filesystem would never be mounted.
func (h *Host) checkAndMount(ctx context.Context, w *Wish, d *Disk) error {
	ctx, stop := withoutDeadline(ctx)
	defer stop()
	if err := h.fsck(ctx, w, d); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, mountTime)
	defer cancel()
	return h.mountDevice(ctx, w, d, false)
}

// fsck runs "e2fsck -p" before a read-write mount of an ext filesystem. e2fsck checks the whole
// filesystem only if the kernel has recorded errors in it. XFS and GFS2 have no such automatic
// repair.
func (h *Host) fsck(ctx context.Context, w *Wish, d *Disk) error {
	if !needsFsck(w, d) {
		return nil
	}
	h.log("checking the filesystem of %s", w.Volume)
	out, err := runTool(ctx, "e2fsck", "-p", d.Device)
	code := exitCode(err)
	switch {
	case errors.Is(err, exec.ErrNotFound):
		h.warn("the filesystem of %s is mounted without a check; install e2fsprogs", w.Volume)
	case code > 0 && code&^fsckRepaired == 0:
		h.warn("e2fsck has repaired the filesystem of %s: %s", w.Volume, strings.Join(strings.Fields(out), " "))
	case code&^fsckUncorrected == fsckOperational && strings.Contains(out+err.Error(), fsckTooOld) && markedClean(d.Device):
		h.warn("the filesystem of %s is marked as clean, and is mounted although e2fsck cannot check it: %s", w.Volume,
			strings.Join(strings.Fields(err.Error()), " "))
	case code != 0:
		return refuseContents(ErrNeedsRepair, fmt.Sprintf("%s, then %s", advice.Run("disk attach %s", w.Volume),
			advice.Shell("e2fsck -f %s", d.Device)),
			"the filesystem of %s cannot be repaired automatically, so it is not mounted: %s", w.Volume,
			strings.Join(strings.Fields(err.Error()), " "))
	case err != nil:
		return fmt.Errorf("check the filesystem of %s: %w", w.Volume, err)
	}
	return nil
}

// markedClean reports whether dev has an ext superblock in which neither the kernel nor e2fsck has
// recorded an error.
func markedClean(dev string) bool {
	const magicOffset, magic, stateValid = 1024 + 0x38, 0xef53, 1 // s_state follows s_magic
	f, err := os.Open(dev)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, 4)
	_, err = f.ReadAt(b, magicOffset)
	return err == nil && binary.LittleEndian.Uint16(b) == magic && binary.LittleEndian.Uint16(b[2:]) == stateValid
}

// growCommand returns the command that grows a mounted filesystem to the size of its device, or nil
// if the filesystem is not grown automatically. m may be nil.
func growCommand(device string, m *mountpoint) []string {
	switch {
	case m == nil || slices.Contains(m.options, "ro"):
		return nil
	case m.kind == "ext3" || m.kind == "ext4":
		return []string{"resize2fs", device}
	case m.kind == "xfs":
		return []string{"xfs_growfs", m.dir}
	}
	return nil
}
