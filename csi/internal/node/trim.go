package node

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// checksPerTrim is how often the plugin looks for filesystems to trim within the trim interval. A
// filesystem is first trimmed at the next check, so that short-lived pods return their space too.
const checksPerTrim = 24

// trimRegularly trims the staged filesystems, one at a time, until ctx is done. That returns the space
// of deleted files to the storage nodes.
func (s *Server) trimRegularly(ctx context.Context) {
	interval, last := s.config.TrimInterval, map[string]time.Time{}
	for interval > 0 && (env.Real{}).Sleep(ctx, interval/checksPerTrim) == nil {
		volumes, _ := s.volumes() // watch reports the error
		maps.DeleteFunc(last, func(volume string, at time.Time) bool { return time.Since(at) >= interval })
		for _, volume := range slices.DeleteFunc(volumes, func(volume string) bool { return !last[volume].IsZero() }) {
			if s.trim(ctx, volume) {
				last[volume] = time.Now()
			}
		}
	}
}

// trim trims the filesystem of a volume, if the cluster confirms that this is safe (SAFETY §9.28). It
// returns false if the next check should try again. Its time is limited, so that a disk that hangs does not
// exclude the others.
func (s *Server) trim(ctx context.Context, volume string) bool {
	ctx, cancel := context.WithTimeout(ctx, max(operationTime, s.config.TrimInterval/checksPerTrim))
	defer cancel()
	done := make(chan struct{})
	defer close(done)
	if _, paused := s.trims.LoadOrStore(volume, func() { cancel(); <-done }); paused {
		return false
	}
	defer s.trims.Delete(volume)

	d, err := s.inspect(volume)
	if err != nil || !d.Connected || !d.owns(d.at(d.Mount)) || hasSuperblockOption(d.at(d.Mount), "ro") {
		return false
	}
	switch access, err := s.cluster.accessTo(ctx, volume, d.Grant); {
	case err != nil || access == nil: // watch reports that
		return false
	case !access.SafeToTrim:
		s.log.Warn("filesystem not trimmed, because that could evict snapshots", zap.String("volume", volume),
			zap.String("requires", "cluster format 4, no snapshot quota, and either no snapshots or enough free space"))
		return true
	}
	r, err := s.access(ctx, d, actionTrim, false)
	if err == nil && r.Errno != 0 {
		err = r.Errno
	}
	if err != nil {
		s.log.Warn("filesystem not trimmed", zap.String("volume", volume), zap.Error(err))
	} else {
		s.log.Info("filesystem trimmed", zap.String("volume", volume))
	}
	return true
}

// pauseTrims ends the running trim of a volume, which would keep its mount busy, and prevents the next one
// until resume is called. The caller must be the volume's current operation.
func (s *Server) pauseTrims(volume string) (resume func()) {
	for {
		stop, running := s.trims.LoadOrStore(volume, func() {})
		if !running {
			return func() { s.trims.Delete(volume) }
		}
		stop.(func())()
	}
}
