package hostdisk

import (
	"context"
	"time"
)

// DetachWithin is like Detach, but must complete within limit. The limit starts once no other
// process is changing this disk. DetachWithin waits for the disk's lock until ctx is done.
func (h *Host) DetachWithin(ctx context.Context, limit time.Duration, c Cluster, volume string, force bool) error {
	unlock, err := lockVolume(ctx, volume)
	if err != nil {
		return err
	}
	defer unlock()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return h.detach(ctx, c, volume, force)
}
