package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// mounted returns a volume and its mount at the volume_path of a request.
func (s *Server) mounted(volume, path string) (*disk, *mountinfo.Info, error) {
	id, err := plugin.ParseVolumeID(volume)
	if err := cmp.Or(plugin.Required("volume_path", path), err); err != nil {
		return nil, nil, err
	}
	d, err := s.inspect(id.UUID)
	if err != nil {
		return nil, nil, err
	}
	m := d.find(resolve(path))
	if m == nil {
		return nil, nil, api.Errorf(api.CodeNotFound, "findmnt, on "+s.config.Name, "volume %s is not mounted on %s", volume, path)
	}
	return d, m, nil
}

// NodeExpandVolume grows the device and the filesystem of a volume while they are in use.
func (s *Server) NodeExpandVolume(ctx context.Context, q *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	d, m, err := s.mounted(q.GetVolumeId(), q.GetVolumePath())
	// For a block volume, the kubelet sends the path of the pod that started last, which may be gone.
	if err != nil && api.AsError(err).Code == api.CodeNotFound && q.GetStagingTargetPath() != "" {
		d, m, err = s.mounted(q.GetVolumeId(), q.GetStagingTargetPath())
	}
	if err != nil {
		return nil, err
	}
	id := d.uuid
	// The options of the superblock count, because a read-only pod does not keep the filesystem from growing.
	if !isDevice(m) && hasSuperblockOption(m, "ro") {
		next := "mount the volume with write access; if it should have that, see dmesg on " + s.config.Name
		if d.ReadOnly {
			next = "use the claim as the dataSource of a larger ReadWriteOnce claim, because it is attached read-only"
		}
		return nil, api.Errorf(api.CodeRefused, next, "the filesystem of volume %s is read-only, so it cannot grow", id)
	}
	return plugin.Run(ctx, s.ops, "expand", id, func(ctx context.Context) (*csi.NodeExpandVolumeResponse, error) {
		has, err := s.host.Grow(ctx, s.cluster, id)
		if errors.Is(err, hostdisk.ErrFilesystemNotGrown) { // the kubelet still starts pods after FAILED_PRECONDITION
			return nil, api.Errorf(api.CodeRefused, "see dmesg on "+s.config.Name+
				"; to try again, scale the workload to zero and back", "%v", err)
		}
		if want := q.GetCapacityRange().GetRequiredBytes(); err == nil && has < want {
			err = api.Errorf(api.CodeUnreachable, advice.Run("volume status %s", id),
				"volume %s has %d bytes, and has not grown to %d yet", id, has, want)
		}
		if err == nil {
			err = s.growLoops(ctx, id)
		}
		return &csi.NodeExpandVolumeResponse{CapacityBytes: has}, s.advise(id, err)
	})
}

// NodeGetVolumeStats returns the usage of a filesystem, or the size of a block volume.
func (s *Server) NodeGetVolumeStats(ctx context.Context, q *csi.NodeGetVolumeStatsRequest) (
	*csi.NodeGetVolumeStatsResponse, error) {
	d, m, err := s.mounted(q.GetVolumeId(), q.GetVolumePath())
	if err != nil {
		return nil, err
	}
	if isDevice(m) {
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: d.Size}}}, nil
	}
	r, err := s.probe(ctx, d, actionUsage)
	if err != nil {
		return nil, err
	}
	if r.Errno != 0 {
		return nil, fmt.Errorf("read the usage of %s: %w", m.Mountpoint, r.Errno)
	}
	st := &r.Usage
	inBytes := func(blocks uint64) int64 { return int64(blocks * uint64(st.Bsize)) }
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: inBytes(st.Blocks), Used: inBytes(st.Blocks - st.Bfree),
			Available: inBytes(st.Bavail)},
		{Unit: csi.VolumeUsage_INODES, Total: int64(st.Files), Used: int64(st.Files - st.Ffree), Available: int64(st.Ffree)},
	}}, nil
}
