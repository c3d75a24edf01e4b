package services

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// marker returns the record of a service's latest freeze for a snapshot.
func (r *runner) marker(name string) quiesce.Marker {
	return quiesce.Marker(filepath.Join(r.dir, name))
}

// thaw ends the freeze of a service, if there is one.
func (r *runner) thaw(ctx context.Context, name string) {
	if thawed, err := r.marker(name).Thaw(ctx); len(thawed) > 0 || err != nil {
		r.log.Warn("thawed filesystems that were frozen for a snapshot", zap.String("service", name),
			zap.Strings("mounts", thawed), zap.Error(err))
	}
}

// thawOverdue thaws the filesystems whose guards have missed their deadline, until ctx is done.
func (r *runner) thawOverdue(ctx context.Context) {
	for r.w.clock.Sleep(ctx, time.Second) == nil {
		dirs, _ := os.ReadDir(r.dir) // the runner fails if its directory is gone
		for _, dir := range dirs {
			if dir.IsDir() && r.marker(dir.Name()).Overdue(r.w.clock.Now()) {
				r.thaw(ctx, dir.Name())
			}
		}
	}
}
