package hostdisk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// A snapshot of a mounted filesystem has synced files that exist only in the journal, and the kernel
// cannot replay the journal on a write-protected disk. The host therefore mounts an overlay, which is a
// transient device-mapper snapshot whose writes go to a deleted local file. The disk never changes, so
// any number of hosts can do this at the same time.

const (
	// overlayPrefix and the disk's WWID form the name and the UUID of an overlay.
	overlayPrefix = "blockhouse-replay-"
	// overlayDir holds the sparse file of an overlay, which gets only the blocks that a replay writes.
	overlayDir = "/var/tmp"
	// overlaySize limits that file in bytes. It is far more than the largest journal.
	overlaySize = 64 << 30
	// overlayChunk is the unit in which blocks are copied to the file, in sectors of 512 bytes.
	overlayChunk = 32
)

// overlayOf returns the kernel name of the overlay of a disk, or "" if there is none.
func overlayOf(wwid string) string { return deviceWithUUID(overlayPrefix + wwid) }

// filesystemDevice returns the kernel name of the device from which a disk's filesystem is mounted, or ""
// if the disk has no device.
func filesystemDevice(wwid string) string { return cmp.Or(overlayOf(wwid), mapOf(wwid)) }

// wwidOfMap is the inverse of mapOf.
func wwidOfMap(dm string) string {
	return strings.TrimPrefix(readTrimmed("/sys/block", dm, "dm/uuid"), "mpath-")
}

// mountWithReplay mounts a write-protected disk whose map is dm. It uses an overlay only if the kernel
// refuses the disk itself.
func (h *Host) mountWithReplay(ctx context.Context, w *Wish, d *Disk, dm string) error {
	wwid := wwidOfMap(dm)
	if err := dropOverlay(ctx, wwid); err != nil { // of an attach that was interrupted
		return err
	}
	refusal := h.mountDevice(ctx, w, d, false)
	if refusal == nil || ctx.Err() != nil {
		return refusal
	}
	h.log("replaying the journal of %s into a temporary overlay", w.Volume)
	if err := createOverlay(ctx, wwid, dm); err != nil {
		return fmt.Errorf("%w; create an overlay to replay its journal: %w", refusal, err)
	}
	overlay := *d
	overlay.Device = "/dev/" + overlayOf(wwid)
	return h.mountDevice(ctx, w, &overlay, false)
}

func createOverlay(ctx context.Context, wwid, dm string) error {
	file, err := os.CreateTemp(overlayDir, "*.blockhouse-replay") // hide.sh knows this suffix
	if err != nil {
		return err
	}
	defer file.Close()
	if err := errors.Join(os.Remove(file.Name()), file.Truncate(overlaySize)); err != nil {
		return err
	}
	loop, err := openLoop(file)
	if err != nil {
		return err
	}
	defer loop.Close()
	table := fmt.Sprintf("0 %d snapshot /dev/%s %s N %d", sizeOf(dm)/512, dm, loop.Name(), overlayChunk)
	_, err = runTool(ctx, "dmsetup", "create", overlayPrefix+wwid, "--uuid", overlayPrefix+wwid, "--table", table)
	return err
}

// openLoop creates a loop device on a file. The kernel removes the device when its last user closes it,
// so a process that is killed leaves nothing behind.
func openLoop(file *os.File) (*os.File, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(file.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for attempts := 100; ; attempts-- {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			return loop, nil
		}
		_ = loop.Close()                                  // nothing was written
		if !errors.Is(err, unix.EBUSY) || attempts == 0 { // otherwise another process has taken the device
			return nil, fmt.Errorf("set up %s: %w", loop.Name(), err)
		}
	}
}

// dropOverlay removes the overlay of a disk, if there is one.
func dropOverlay(ctx context.Context, wwid string) error {
	dm := overlayOf(wwid)
	if dm == "" {
		return nil
	}
	if _, err := runTool(ctx, "dmsetup", "remove", "--retry", overlayPrefix+wwid); err != nil {
		return api.Errorf(api.CodeConflict, advice.Shell("fuser -vm /dev/%s", dm), "/dev/%s is in use: %v", dm, err)
	}
	return nil
}
