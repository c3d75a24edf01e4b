package node

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// staging describes how a volume is to be staged.
type staging struct {
	plugin.Access
	volume, dir string
	attachment  *plugin.Attachment
}

// stagingRequest is a request of NodeStageVolume or NodePublishVolume.
type stagingRequest interface {
	GetVolumeId() string
	GetStagingTargetPath() string
	GetVolumeCapability() *csi.VolumeCapability
	GetPublishContext() map[string]string
}

func parseStaging(q stagingRequest) (*staging, error) {
	id, malformed := plugin.ParseVolumeID(q.GetVolumeId())
	access, err := plugin.ParseAccess(q.GetVolumeCapability())
	err = cmp.Or(err, checkPath("staging_target_path", q.GetStagingTargetPath()), malformed)
	if err != nil {
		return nil, err
	}
	attachment, err := plugin.ParseAttachment(q.GetPublishContext())
	return &staging{access, id.UUID, resolve(q.GetStagingTargetPath()), attachment}, err
}

// matches reports whether m has the requested filesystem, or is the requested device file.
func (w *staging) matches(m *mountinfo.Info) bool {
	return m.FSType == w.Filesystem || isDevice(m) && w.Filesystem == ""
}

func (w *staging) wish() hostdisk.Wish {
	wish := hostdisk.Wish{Volume: w.volume, ReadOnly: w.attachment.ReadOnly, Portable: true, PrivateReplay: true}
	if w.Filesystem == "" {
		return wish
	}
	options := slices.Clone(w.Options)
	if wish.ReadOnly && len(options) > 0 { // the claim has the mount options of a StorageClass that also serves writers
		options = slices.DeleteFunc(mountopt.Split(strings.Join(options, ",")), func(o string) bool { return o == "rw" })
	}
	if w.Filesystem == "xfs" {
		options = append(options, "nouuid") // a clone has the UUID of its source
	}
	wish.Mount, wish.Options = w.dir, strings.Join(options, ",")
	if wish.ReadOnly {
		wish.Filesystem = w.Filesystem
	} else {
		wish.Mkfs = w.Filesystem
	}
	return wish
}

// NodeStageVolume logs in to a volume and mounts it in the staging directory. It creates the
// filesystem if the volume is empty, and grows the filesystem if the volume is larger.
func (s *Server) NodeStageVolume(ctx context.Context, q *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	w, err := parseStaging(q)
	if err != nil {
		return nil, err
	}
	return plugin.Run(ctx, s.ops, "stage", w.volume, func(ctx context.Context) (*csi.NodeStageVolumeResponse, error) {
		return &csi.NodeStageVolumeResponse{}, s.stageError(w.volume, s.advise(w.volume, s.stage(ctx, w)))
	})
}

// stageError returns err as UNAVAILABLE if the volume is still attached. After most other codes, the
// kubelet assumes that nothing is staged, and lets the controller detach the mounted filesystem. A
// conflict with an earlier staging keeps its code.
func (s *Server) stageError(volume string, err error) error {
	if err == nil || api.AsError(err).Code == api.CodeExists || api.AsError(err).Reason == api.ReasonStaleGrant {
		return err
	}
	if state, unknown := s.host.State(volume); unknown == nil && state.Grant == 0 {
		return err
	}
	return status.Error(codes.Unavailable, plugin.Status(err).Message())
}

func (s *Server) stage(ctx context.Context, w *staging) error {
	if err := s.connect(w.attachment); err != nil {
		return err
	}
	if err := s.discardStale(ctx, w); err != nil {
		return err
	}
	if err := s.unstageFailed(ctx, w); err != nil {
		return err
	}
	d, err := s.inspect(w.volume)
	if err != nil {
		return err
	}
	for _, m := range d.table { // the kubelet has a different staging directory for each volume mode
		if d.owns(m) && !w.matches(m) {
			return api.Errorf(api.CodeExists, "delete the other pods that use this volume on "+s.config.Name,
				"volume %s is already mounted on %s with another filesystem or volume mode", w.volume, m.Mountpoint)
		}
	}
	if d.find(w.dir) == nil || d.Grant < w.attachment.Grant {
		if err := s.attach(ctx, w); err != nil {
			return err
		}
	}
	_, err = s.host.Grow(ctx, s.cluster, w.volume)
	if errors.Is(err, hostdisk.ErrFilesystemNotGrown) { // pods can use it, and NodeExpandVolume reports the failure
		s.log.Warn("filesystem staged with its old size", zap.String("volume", w.volume), zap.Error(err))
	} else if err != nil {
		return err
	}
	return s.checkStaged(ctx, w)
}

// connect prepares the connection to the cluster of an attachment.
func (s *Server) connect(a *plugin.Attachment) error {
	all, err := s.host.Volumes()
	if err != nil {
		return err
	}
	// All disks of a host share one open-iscsi interface, and with it one initiator name.
	if i := slices.IndexFunc(all, isForeign); i >= 0 {
		return status.Errorf(codes.FailedPrecondition, "node %s has attached disk %s outside Kubernetes, so it "+
			"cannot use the driver's volumes; next: %s, on %s", s.config.Name, all[i], advice.Run("disk detach %s", all[i]),
			s.config.Name)
	}
	return s.cluster.learn(a, len(all) > 0)
}

// discardStale removes the device of a volume that was taken from this node, together with its
// cached writes. A new login under that device would overwrite newer data (SAFETY §4.12).
func (s *Server) discardStale(ctx context.Context, w *staging) error {
	if lost, err := s.abandonIfLost(ctx, w.volume); err != nil || !lost {
		return err
	}
	if err := s.unstage(ctx, w.volume, w.dir, true); err != nil {
		return api.Errorf(api.CodeRefused, "delete the old pods of this claim on "+s.config.Name+", or reboot that node",
			"the volume was detached from this node while it was in use, and its old device cannot be removed yet: %v", err).
			WithReason(api.ReasonStaleGrant)
	}
	return nil
}

func (s *Server) attach(ctx context.Context, w *staging) error {
	if err := s.prepareHost(ctx); err != nil {
		return err
	}
	if err := createMountPoint(w.dir, false); err != nil {
		return err
	}
	attached, err := s.host.Attach(ctx, s.cluster, w.wish())
	if err != nil || w.Filesystem != "" {
		return err
	}
	d, err := s.inspect(w.volume)
	if err != nil || d.find(w.dir) != nil {
		return err
	}
	file := filepath.Join(w.dir, deviceFile)
	if d.at(file) != nil { // the mount of a device that no longer exists
		if err := d.unbind(file); err != nil {
			return err
		}
	}
	return bind(attached.Device, file, true, false)
}

// NodeUnstageVolume unmounts a volume and logs out. It discards unwritten data only if the volume
// was taken from this node.
func (s *Server) NodeUnstageVolume(ctx context.Context, q *csi.NodeUnstageVolumeRequest) (
	*csi.NodeUnstageVolumeResponse, error) {
	id, err := plugin.ParseVolumeID(q.GetVolumeId())
	if err := cmp.Or(checkPath("staging_target_path", q.GetStagingTargetPath()), err); err != nil {
		return nil, err
	}
	return plugin.Run(ctx, s.ops, "unstage", id.UUID, func(ctx context.Context) (*csi.NodeUnstageVolumeResponse, error) {
		lost, err := s.abandonIfLost(ctx, id.UUID)
		if err != nil { // an orderly unmount does not need the API
			s.log.Warn("volume check failed", zap.String("volume", id.UUID), zap.Error(err))
		}
		err = s.unstage(ctx, id.UUID, resolve(q.GetStagingTargetPath()), lost)
		return &csi.NodeUnstageVolumeResponse{}, s.advise(id.UUID, err)
	})
}

func (s *Server) unstage(ctx context.Context, volume, dir string, force bool) error {
	d, err := s.inspect(volume)
	if err != nil {
		return err
	}
	if path := d.publishedAt(dir); path != "" {
		return api.Errorf(api.CodeRefused, "delete the pod that uses that path", "volume %s is still mounted on %s", volume, path)
	}
	defer s.pauseTrims(volume)()
	if d.Connected && !force { // a probe that waits for the thaw keeps the mount busy
		if err := s.host.Thaw(ctx, volume); err != nil {
			return err
		}
	}
	if err := d.dropUnusedLoops(ctx); err != nil {
		return err
	}
	if d.at(dir) == nil { // in a mounted filesystem, a file of this name is the user's
		if err := d.unbind(filepath.Join(dir, deviceFile)); err != nil {
			return err
		}
	}
	return s.detach(ctx, volume, dir, force)
}

// detach detaches a disk even if other mount namespaces have copies of its staging mount, as
// containers with a hostPath volume of / do. Removing a directory unmounts such copies. It fails if
// the directory has contents or is still a mount point here.
func (s *Server) detach(ctx context.Context, volume, dir string, force bool) error {
	err := s.host.Detach(ctx, s.cluster, volume, force)
	if err == nil || api.AsError(err).Code != api.CodeConflict || unix.Rmdir(dir) != nil {
		return err
	}
	if err := createMountPoint(dir, false); err != nil { // the directory belongs to the kubelet
		return err
	}
	return s.host.Detach(ctx, s.cluster, volume, force)
}
