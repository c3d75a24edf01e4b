package nashost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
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
		_, failed := command(context.WithoutCancel(ctx), args...)
		err = errors.Join(err, failed)
	}
	loop, err := memoryDisk(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	defer cleanUp("losetup", "--detach", loop) // the kernel defers this until the last close
	table := fmt.Sprintf("0 %d snapshot %s %s N 8", size/512, device, loop)
	if _, err := command(ctx, "dmsetup", "create", filepath.Base(overlay), "--table", table); err != nil {
		return err
	}
	defer cleanUp("dmsetup", "remove", "--deferred", overlay)
	_, err = command(ctx, "mount", "-t", "xfs", "-o", "ro,nouuid,nosuid,nodev,_netdev", overlay, dir)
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
	return command(ctx, "losetup", "--find", "--show", f.Name())
}

// RemoveOverlay removes the overlay that an interrupted MountSnapshot has left. It returns an error
// while the snapshot is in use.
func RemoveOverlay(ctx context.Context, volume string) error {
	if _, err := os.Stat(overlayOf(volume)); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	_, err := command(ctx, "dmsetup", "remove", "--retry", overlayOf(volume))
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
	if _, err := command(ctx, "umount", "--lazy", "--no-canonicalize", dir); err != nil {
		return err
	}
	return os.Remove(dir)
}

// command runs a program and returns its output. It returns when ctx is done, even if the program
// waits for a disk and cannot be killed.
func command(ctx context.Context, args ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	done := make(chan error, 1)
	go func() { done <- cmd.Run() }()
	select {
	case <-ctx.Done():
		return "", fmt.Errorf("%s: %w", args[0], ctx.Err())
	case err := <-done:
		if err != nil {
			return "", fmt.Errorf("%s: %w: %s", args[0], err, strings.Join(strings.Fields(stderr.String()), " "))
		}
		return strings.TrimSpace(stdout.String()), nil
	}
}
