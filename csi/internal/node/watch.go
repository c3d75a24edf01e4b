package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// watchInterval is how often the plugin compares each staged volume with the cluster.
const watchInterval = 10 * time.Second

// watch follows replicas that move, and fails the I/O of volumes that were taken from this node.
func (s *Server) watch(ctx context.Context) {
	list := func() ([]string, error) {
		s.restoreCgroup(ctx)
		return s.volumes()
	}
	hostdisk.Watch(ctx, watchInterval, list, s.follow, func(volume string, err error) {
		s.log.Warn("volume check failed", zap.String("volume", volume), zap.Error(err))
	})
}

// volumes returns the disks that the plugin has attached.
func (s *Server) volumes() ([]string, error) {
	all, err := s.host.Volumes()
	return slices.DeleteFunc(all, isForeign), err
}

// isForeign reports whether a disk was attached by its name, which the plugin never does.
func isForeign(volume string) bool { return !plugin.IsUUID(volume) }

func (s *Server) follow(ctx context.Context, volume string) error {
	if err := s.dropLoopCaches(ctx, volume); err != nil {
		s.log.Warn("cache of a read-only device not dropped", zap.String("volume", volume), zap.Error(err))
	}
	failure := s.host.Follow(ctx, s.cluster, volume)
	if failure == nil { // the kubelet does not call NodeExpandVolume for read-only pods
		return s.growLoops(ctx, volume)
	}
	ctx, cancel := context.WithTimeout(ctx, operationTime)
	defer cancel()
	if lost, err := s.abandonIfLost(ctx, volume); lost {
		return cmp.Or(err, errors.New("the volume was detached from this node, so its I/O fails until its pods are deleted"))
	}
	return failure
}

// abandonIfLost reports whether a volume was taken from this node since it was staged, and if so
// makes its I/O fail. A cluster that is unreachable or has no quorum never causes that (SAFETY §4.12).
func (s *Server) abandonIfLost(ctx context.Context, volume string) (lost bool, err error) {
	state, err := s.host.State(volume)
	if err != nil {
		return false, err
	}
	if lost, err = s.cluster.ended(ctx, volume, state.Grant); !lost {
		return false, err
	}
	return true, s.host.Abandon(ctx, volume, state.Grant)
}
