package nas

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// This file keeps clients from filling the filesystem. The daemons cannot start on a full filesystem,
// and an NFS client that they cannot record loses its locks in the next failover.

const (
	// headroom is the free space that the shares must leave.
	headroom = 16 << 20
	// limitStep is the smallest change of the free space for which the limits are updated.
	limitStep = 1 << 20
	// lowSpace is the free space below which speculative preallocations are released.
	lowSpace = 1 << 30

	reserveFile = nasconf.StateDir + "/reserve"
)

// shareLimit returns the limit of a share's XFS project. The result is never 0, which means no limit.
func shareLimit(quota, used, free int64) int64 {
	limit := max(quotaBlock, (used+free-headroom)/limitStep*limitStep)
	if quota > 0 {
		return min(quota, limit)
	}
	return limit
}

// limitShares limits each share to its quota, and to the space that leaves the headroom.
func (s *server) limitShares() error {
	projects, err := quotas(projectQuota) // before the free space, so that concurrent writes lower the limit
	if err != nil {
		return err
	}
	_, free, err := space()
	if err != nil {
		return err
	}
	for name, share := range s.config.Shares {
		id := s.projects[name]
		if limit := shareLimit(share.Quota, int64(projects[id].usedBytes), free); id != 0 && blocksOf(limit) != projects[id].hardBlocks {
			err = errors.Join(err, setLimit(projectQuota, id, limit))
		}
	}
	if free < lowSpace && len(s.config.Shares) > 1 {
		err = errors.Join(err, releasePreallocations())
	}
	return err
}

// releasePreallocations frees the space that XFS keeps behind growing files. When a share reaches its
// limit, XFS does that only for the files of that share.
func releasePreallocations() error {
	const (
		freeEOFBlocks  = 0x8080583a // XFS_IOC_FREE_EOFBLOCKS
		version        = 1
		withDirtyFiles = 1 // XFS_EOF_FLAGS_SYNC
	)
	f, err := os.Open(nasconf.StateDir)
	if err != nil {
		return err
	}
	defer f.Close()
	request := [32]uint32{version, withDirtyFiles} // struct xfs_fs_eofblocks, without a filter
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), freeEOFBlocks, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return fmt.Errorf("release preallocated space: %w", errno)
	}
	return nil
}

// manageReserve allocates a reserve file, or releases half of what is left if the filesystem is full.
// That can happen if several shares grow between two calls of limitShares.
func manageReserve() error {
	_, free, err := space()
	if err != nil {
		return err
	}
	var reserved int64
	if info, err := os.Lstat(reserveFile); err == nil && info.Mode().IsRegular() {
		reserved = info.Size()
	}
	switch {
	case free < limitStep && reserved > 0:
		return os.Truncate(reserveFile, reserved/2)
	case free > 2*headroom && reserved < headroom:
		f, err := os.OpenFile(reserveFile, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return err
		}
		return errors.Join(os.NewSyscallError("fallocate", unix.Fallocate(int(f.Fd()), 0, 0, headroom)), f.Close())
	}
	return nil
}

// space returns the size and the free space of the filesystem, in bytes.
func space() (size, free int64, err error) {
	var st unix.Statfs_t
	err = os.NewSyscallError("statfs", unix.Statfs(nasconf.StateDir, &st))
	return int64(st.Blocks) * st.Bsize, int64(st.Bavail) * st.Bsize, err
}
