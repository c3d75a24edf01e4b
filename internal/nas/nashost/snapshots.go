package nashost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// overlaySize limits the memory for the blocks that the log replay of one snapshot changes.
const overlaySize = 512 << 20

func overlayOf(volume string) string { return "/dev/mapper/blockhouse-" + volume }

// MountSnapshot mounts the XFS filesystem on a read-only disk of size bytes. A snapshot of a mounted
// filesystem is consistent only after a log replay, whose writes go to an overlay in memory. The
// overlay disappears with the last user of the mount.
func (in Instance) MountSnapshot(ctx context.Context, volume, device string, size int64) (err error) {
	dir, overlay := in.Path(SnapshotsDir, volume), overlayOf(volume)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := RemoveOverlay(ctx, volume); err != nil {
		return err
	}
	cleanUp := func(args ...string) {
		_, failed := run.Output(context.WithoutCancel(ctx), args...)
		err = errors.Join(err, failed)
	}
	loop, err := memoryDisk(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	defer cleanUp("losetup", "--detach", loop) // the kernel defers this until the last close
	table := fmt.Sprintf("0 %d snapshot %s %s N 8", size/512, device, loop)
	if _, err := run.Output(ctx, "dmsetup", "create", filepath.Base(overlay), "--table", table); err != nil {
		return err
	}
	defer cleanUp("dmsetup", "remove", "--deferred", overlay)
	_, err = run.Output(ctx, "mount", "-t", "xfs", "-o", "ro,nouuid,nosuid,nodev,_netdev", overlay, dir)
	return err
}

// memoryDisk returns a new loop device that is backed by memory.
func memoryDisk(ctx context.Context) (string, error) {
	fd, err := unix.MemfdCreate("snapshot-overlay", unix.MFD_CLOEXEC)
	if err != nil {
		return "", os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd))
	defer f.Close()
	if err := f.Truncate(overlaySize); err != nil {
		return "", err
	}
	loop, err := run.Output(ctx, "losetup", "--find", "--show", f.Name())
	return strings.TrimSpace(loop), err
}

// RemoveOverlay removes the overlay that an interrupted MountSnapshot has left. It returns an error
// while the snapshot is in use.
func RemoveOverlay(ctx context.Context, volume string) error {
	if _, err := os.Stat(overlayOf(volume)); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	_, err := run.Output(ctx, "dmsetup", "remove", "--retry", overlayOf(volume))
	if _, gone := os.Stat(overlayOf(volume)); errors.Is(gone, os.ErrNotExist) {
		return nil // the deferred removal came first
	}
	return err
}

// MountedSnapshots returns the names of the mounted snapshot volumes.
func (in Instance) MountedSnapshots() (volumes []string, err error) {
	mounts, err := mountsBelow(in.Path(SnapshotsDir))
	for _, m := range mounts {
		volumes = append(volumes, filepath.Base(m.Mountpoint))
	}
	return volumes, err
}

// UnmountSnapshot unmounts a snapshot, even if clients still have files open in it.
func (in Instance) UnmountSnapshot(ctx context.Context, volume string) error {
	dir := in.Path(SnapshotsDir, volume)
	if _, err := run.Output(ctx, "umount", "--lazy", "--no-canonicalize", dir); err != nil {
		return err
	}
	return os.Remove(dir)
}
