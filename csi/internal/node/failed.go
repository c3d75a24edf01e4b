package node

import (
	"context"
	"errors"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
)

// absentAttribute is an extended attribute that is never set.
const absentAttribute = "trusted.blockhouse.absent"

// failed reports whether the kernel has shut down the disk's filesystem in a staging directory, or has
// made it read-only after an error. It can block while no path is up or the filesystem is frozen.
func (d *disk) failed(staging string) bool {
	m := d.find(staging)
	if m == nil || isDevice(m) {
		return false
	}
	if isReadOnly(m) {
		_, err := unix.Getxattr(m.Mountpoint, absentAttribute, nil)
		return errors.Is(err, unix.EIO)
	}
	// On some kernels, only a write reveals that ext4 has aborted its journal. This write changes nothing.
	err := unix.Removexattr(m.Mountpoint, absentAttribute)
	return errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS)
}

// unstageFailed unstages a filesystem that has failed, so that the next mount replays its journal. The
// kubelet does not unstage a volume while a new pod is waiting for it.
func (s *Server) unstageFailed(ctx context.Context, w *staging) error {
	d, err := s.inspect(w.volume)
	if err != nil || !d.failed(w.dir) {
		return err
	}
	s.log.Warn("staged filesystem has failed", zap.String("volume", w.volume))
	if err := s.unstage(ctx, w.volume, w.dir, false); err != nil {
		return s.failedError(w, "it cannot be mounted again yet: "+err.Error())
	}
	return nil
}

// checkStaged returns an error if the staged filesystem has failed. A new mount shares the failed
// state while any process still has the old filesystem open.
func (s *Server) checkStaged(w *staging) error {
	d, err := s.inspect(w.volume)
	if err != nil || !d.failed(w.dir) {
		return err
	}
	return s.failedError(w, "mounting it again has not helped")
}

func (s *Server) failedError(w *staging, detail string) error {
	return api.Errorf(api.CodeUnreachable, "delete the old pods of this claim, and see dmesg on "+s.config.Name,
		"the filesystem of volume %s has failed, and %s", w.volume, detail)
}
