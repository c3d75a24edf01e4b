package node

import (
	"cmp"
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// NodePublishVolume mounts a staged volume on the path of a pod.
func (s *Server) NodePublishVolume(ctx context.Context, q *csi.NodePublishVolumeRequest) (
	*csi.NodePublishVolumeResponse, error) {
	w, err := parseStaging(q)
	if err = cmp.Or(checkPath("target_path", q.GetTargetPath()), err); err != nil {
		return nil, err
	}
	return plugin.Run(ctx, s.ops, "publish", w.volume, func(ctx context.Context) (*csi.NodePublishVolumeResponse, error) {
		d, err := s.ensureStaged(ctx, w)
		if err != nil {
			return nil, s.advise(w.volume, err)
		}
		// The attachment reflects all access modes of the claim, but the kubelet sends only the first.
		readOnly := q.GetReadonly() || w.attachment.ReadOnly
		if !readOnly {
			if err := s.checkNotFrozen(ctx, d, w); err != nil {
				return nil, err
			}
		}
		return &csi.NodePublishVolumeResponse{}, s.publish(ctx, d, w, resolve(q.GetTargetPath()), readOnly)
	})
}

// ensureStaged stages a volume again if necessary. The kubelet does not do so for a volume that
// left and returned while the node was cut off, or whose filesystem has failed.
func (s *Server) ensureStaged(ctx context.Context, w *staging) (*disk, error) {
	d, err := s.inspect(w.volume)
	if err != nil {
		return nil, err
	}
	if d.find(w.dir) != nil && d.Grant == w.attachment.Grant {
		// A disk without a path may have been taken from this node, which only stage can find out.
		if failed, err := s.failed(ctx, d, w.dir); !failed && (err == nil || d.Connected) {
			return d, err
		}
	}
	if err := s.stage(ctx, w); err != nil {
		return nil, err
	}
	return s.inspect(w.volume)
}

func (s *Server) publish(ctx context.Context, d *disk, w *staging, target string, readOnly bool) error {
	source := d.find(w.dir)
	if source == nil || !w.matches(source) {
		return api.Errorf(api.CodeRefused, advice.Shell("findmnt -R %s", w.dir)+", on the node",
			"volume %s is not staged with the requested filesystem or volume mode", w.volume)
	}
	if m := d.at(target); m != nil {
		if d.owns(m) && isReadOnly(m) == (readOnly || isReadOnly(source)) {
			return nil
		}
		return api.Errorf(api.CodeExists, "findmnt "+target+", on the node",
			"%s already has a mount of another volume or with other options", target)
	}
	if other := d.publishedAt(w.dir); w.OnePod && other != "" {
		return api.Errorf(api.CodeRefused, "delete the pod that uses that path",
			"volume %s is ReadWriteOncePod, and is already mounted on %s", w.volume, other)
	}
	if isDevice(source) && readOnly && !d.ReadOnly { // a read-only mount does not protect a device
		if !d.Connected {
			return s.noPath(d)
		}
		loop, err := d.addReadOnlyLoop(ctx)
		if err != nil {
			return err
		}
		return bind(loop, target, true, true)
	}
	return bind(source.Mountpoint, target, isDevice(source), readOnly)
}

// NodeUnpublishVolume unmounts and removes the path of a pod.
func (s *Server) NodeUnpublishVolume(ctx context.Context, q *csi.NodeUnpublishVolumeRequest) (
	*csi.NodeUnpublishVolumeResponse, error) {
	id, err := plugin.ParseVolumeID(q.GetVolumeId())
	if err := cmp.Or(checkPath("target_path", q.GetTargetPath()), err); err != nil {
		return nil, err
	}
	target := resolve(q.GetTargetPath())
	s.thawForLastPod(ctx, id.UUID, target)
	return plugin.Run(ctx, s.ops, "unpublish", id.UUID, func(ctx context.Context) (*csi.NodeUnpublishVolumeResponse, error) {
		d, err := s.inspect(id.UUID)
		if err == nil {
			err = d.unbind(target)
		}
		if err == nil {
			d, err = s.inspect(id.UUID)
		}
		if err != nil {
			return nil, err
		}
		return &csi.NodeUnpublishVolumeResponse{}, d.dropUnusedLoops(ctx)
	})
}

// thawForLastPod ends a freeze when the last pod leaves, because nothing else would. It runs outside the
// volume's operations, one of which may be waiting for the thaw. After a failure, the next publish or
// unstage thaws the filesystem.
func (s *Server) thawForLastPod(ctx context.Context, volume, target string) {
	d, err := s.inspect(volume)
	if err == nil && d.Connected && d.isOnlyPublication(target) {
		err = s.host.Thaw(ctx, volume)
	}
	if err != nil {
		s.log.Warn("filesystem not thawed", zap.String("volume", volume), zap.Error(err))
	}
}
