package hostdisk

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// The unmount of a frozen filesystem succeeds, but the kernel keeps the filesystem and its device
// open, and no mount is left through which to thaw it.

// thawTime limits the wait for a thaw, which writes to the disk.
const thawTime = 20 * time.Second

// Thaw thaws the filesystem that Attach has mounted, if it is frozen. It does not wait for the lock of
// the disk, whose holder may be blocked by the freeze. It leaves cluster filesystems alone, because
// their freeze concerns all hosts.
func (h *Host) Thaw(ctx context.Context, volume string) error {
	if err := checkName(volume); err != nil {
		return err
	}
	var was runtimeRecord
	if err := readRecord(runDir, volume, &was); err != nil {
		return err
	}
	return h.thaw(ctx, filesystemDevice(was.WWID), was.Mount)
}

// thaw thaws the filesystem of the device dm if that filesystem is mounted on dir.
func (h *Host) thaw(ctx context.Context, dm, dir string) error {
	for _, m := range slices.Backward(allMounts()) {
		if m.Mountpoint != dir {
			continue
		}
		if mountedNumber(m) != deviceNumber(dm) || shareable(m.FSType) {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, thawTime)
		defer cancel()
		if (quiesce.Filesystem{Dir: dir, MountID: m.ID}).Thaw(ctx) {
			h.warn("thawed the frozen filesystem on %s", dir)
		} else if ctx.Err() != nil {
			return api.Errorf(api.CodeUnreachable, advice.Shell("multipath -ll /dev/%s", dm),
				"thaw the filesystem on %s: the disk does not respond", dir)
		}
		return nil
	}
	return nil
}

// thawContext returns the context for the thaw in a detach. A forced detach must have time left to log
// out, because only that ends the I/O of a disk that hangs.
func thawContext(ctx context.Context, force bool) (context.Context, context.CancelFunc) {
	if end, limited := ctx.Deadline(); limited && force {
		return context.WithTimeout(ctx, time.Until(end)/4)
	}
	return context.WithCancel(ctx)
}

// thawUnmounted releases a filesystem that another program has unmounted while it was frozen. Without
// force, it keeps the freeze of a filesystem that a container has mounted. A failure shows when the
// device is removed.
func (h *Host) thawUnmounted(ctx context.Context, dm, options string, force bool) {
	dev := deviceNumber(dm)
	for _, kind := range []string{"ext4", "xfs"} {
		if !exists("/sys/fs/"+kind+"/"+dm) || len(mountsOf(dev)) > 0 || !force && procfs("/proc").mountedInOtherNamespace(dev) {
			continue
		}
		if mountAndThaw(ctx, "/sys/block/"+dm+"/dev", "/dev/"+dm, kind, options) == nil {
			h.warn("thawed the filesystem on /dev/%s, which was unmounted while it was frozen", dm)
		}
	}
}

// mountAndThaw thaws a filesystem through a mount in a temporary mount namespace. An unmount that waits
// for its disk looks like a frozen filesystem, and makes this mount wait uninterruptibly. The namespace
// therefore receives the host's unmounts, and the lock on lockFile lets only one such process wait.
func mountAndThaw(ctx context.Context, lockFile, device, kind, options string) error {
	ctx, cancel := context.WithTimeout(ctx, thawTime)
	defer cancel()
	_, err := runProgram(ctx, run.Program{Group: run.NewGroup, Args: []string{"flock", "-n", lockFile,
		"unshare", "--mount", "--propagation", "slave", "sh", "-c", `mount -n -t "$0" -o "$1" "$2" /run && fsfreeze -u /run`,
		kind, mountOptions(&Wish{Options: options}), device}})
	return err
}
