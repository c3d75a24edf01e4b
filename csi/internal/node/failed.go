package node

import (
	"context"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
)

// frozenTime is how long a write may take before a filesystem that a pod uses counts as frozen.
const frozenTime = 3 * time.Second

// failed reports whether the kernel has shut down the disk's filesystem in a staging directory, or has
// made it read-only after an error. It thaws a filesystem that no pod uses.
func (s *Server) failed(ctx context.Context, d *disk, staging string) (bool, error) {
	m := d.find(staging)
	switch {
	case m == nil || isDevice(m):
		return false, nil
	case !isReadOnly(m) && hasSuperblockOption(m, "ro", "emergency_ro"):
		return true, nil
	case !d.Connected:
		return false, s.noPath(d)
	}
	// On some kernels, only a write reveals that ext4 has aborted its journal. A write waits for a thaw.
	if !isReadOnly(m) && d.publishedAt(staging) == "" {
		if err := s.host.Thaw(ctx, d.uuid); err != nil {
			return false, err
		}
		return s.accessFails(ctx, d, actionWrite)
	}
	if failed, err := s.accessFails(ctx, d, actionRead); failed || err != nil || isReadOnly(m) {
		return failed, err
	}
	// The freeze of a running pod must stay, so a write that does not return counts as success.
	ctx, cancel := context.WithTimeout(ctx, frozenTime)
	defer cancel()
	if failed, err := s.accessFails(ctx, d, actionWrite); failed || ctx.Err() == nil {
		return failed, err
	}
	return false, nil
}

// accessFails reports whether an action gets the error of a failed filesystem.
func (s *Server) accessFails(ctx context.Context, d *disk, action string) (bool, error) {
	r, err := s.probe(ctx, d, action)
	return err == nil && (r.Errno == unix.EIO || r.Errno == unix.EROFS), err
}

// checkThawed returns an error if a write to the staged filesystem of a volume does not return in time.
func (s *Server) checkThawed(ctx context.Context, volume string) error {
	d, err := s.inspect(volume)
	if err == nil {
		_, err = s.probe(ctx, d, actionWrite)
	}
	return err
}

// checkNotFrozen returns an error while a pod has a filesystem that does not respond to a write. The kubelet
// writes to each new mount to apply fsGroup or to create a subPath. While that write waits, the kubelet
// removes no mount of the volume, so the last pod could not leave and end the freeze.
func (s *Server) checkNotFrozen(ctx context.Context, d *disk, w *staging) error {
	if w.Filesystem == "" || d.publishedAt(w.dir) == "" { // failed has thawed a filesystem without pods
		return nil
	}
	_, err := s.probe(ctx, d, actionWrite)
	return err
}

// unstageFailed unstages a filesystem that has failed, so that the next mount replays its journal. The
// kubelet does not unstage a volume while a new pod is waiting for it.
func (s *Server) unstageFailed(ctx context.Context, w *staging) error {
	d, err := s.inspect(w.volume)
	if err != nil {
		return err
	}
	if failed, err := s.failed(ctx, d, w.dir); !failed {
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
func (s *Server) checkStaged(ctx context.Context, w *staging) error {
	d, err := s.inspect(w.volume)
	if err != nil {
		return err
	}
	if failed, err := s.failed(ctx, d, w.dir); !failed {
		return err
	}
	return s.failedError(w, "mounting it again has not helped")
}

func (s *Server) failedError(w *staging, detail string) error {
	return api.Errorf(api.CodeUnreachable, "delete the old pods of this claim, and see dmesg on "+s.config.Name,
		"the filesystem of volume %s has failed, and %s", w.volume, detail)
}
