package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// setupLock protects the files and units that all disks share. Each volume has a lock of its own in
// lockDir. A caller that needs both takes the volume's lock first.
const setupLock = "/run/lock/blockhouse-disks"

// lockDir is not below /run/lock, where any user could create the lock of a volume first and hold
// it.
const lockDir = "/run/blockhouse-disk-locks"

// lockVolume prevents other processes from changing one disk. It waits for the lock until ctx is
// done.
func lockVolume(ctx context.Context, volume string) (unlock func(), err error) {
	if unix.Geteuid() != 0 {
		return nil, api.Errorf(api.CodeDenied, "run the command as root",
			"managing the disks of this host requires root privileges")
	}
	if err := checkName(volume); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(lockDir, 0o700); err != nil {
		return nil, fmt.Errorf("lock disk %s: %w", volume, err)
	}
	if unlock, err = lockFile(ctx, lockDir+"/"+volume+".lock", "disk "+volume); err != nil {
		return nil, err
	}
	if err := openiscsi.Unlock(openiscsi.RecordLock); err != nil { // a killed process may have left this lock
		unlock()
		return nil, fmt.Errorf("unlock the open-iscsi records: %w", err)
	}
	return unlock, nil
}

// withDisk calls f under the lock of a volume, with the host's two records of that disk.
func withDisk(ctx context.Context, volume string, f func(ctx context.Context, w *Wish, was *runtimeRecord) error) error {
	unlock, err := lockVolume(ctx, volume)
	if err != nil {
		return err
	}
	defer unlock()
	var w Wish
	var was runtimeRecord
	if err := errors.Join(readRecord(wishDir, volume, &w), readRecord(runDir, volume, &was)); err != nil {
		return err
	}
	return f(ctx, &w, &was)
}

// withSetupLock calls f under setupLock. f must not wait for a disk, because all disks need the
// lock.
func withSetupLock(ctx context.Context, f func() error) error {
	unlock, err := lockFile(ctx, setupLock, "the iSCSI and multipath setup")
	if err != nil {
		return err
	}
	defer unlock()
	return f()
}

func lockFile(ctx context.Context, path, what string) (unlock func(), err error) {
	f, err := filelock.Await(ctx, path, filelock.Exclusive, 50*time.Millisecond)
	switch {
	case errors.Is(err, filelock.ErrHeld):
		return nil, api.Errorf(api.CodeTimeout, advice.Shell("fuser -v %s", path), "another process is changing %s", what)
	case err != nil:
		return nil, fmt.Errorf("lock %s: %w", what, err)
	}
	return func() { _ = f.Close() }, nil
}
