package controller

import (
	"cmp"
	"context"
	"math"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
)

// Sizes of volumes, in bytes.
const (
	sizeUnit    = 1 << 20
	defaultSize = 1 << 30
)

// smallestFilesystem has the smallest size for each filesystem. A smaller ext4 has no journal, and
// mkfs.xfs refuses a smaller disk.
var smallestFilesystem = map[string]int64{"ext4": 16 << 20, "xfs": 300 << 20}

// checkCapabilities returns the smallest size that suits all capabilities, or an error if one of
// them is not supported.
func checkCapabilities(all []*csi.VolumeCapability) (least int64, err error) {
	for _, c := range all {
		access, err := plugin.ParseAccess(c)
		if err != nil {
			return 0, err
		}
		least = max(least, smallestFilesystem[access.Filesystem])
	}
	return least, nil
}

// chooseSize returns the size for a range, which may be nil. The size is not below least.
func chooseSize(r *csi.CapacityRange, least int64) (int64, error) {
	required, limit := r.GetRequiredBytes(), cmp.Or(r.GetLimitBytes(), math.MaxInt64)
	if required < 0 || limit < required {
		return 0, plugin.Invalid("invalid capacity range from %d to %d bytes", required, r.GetLimitBytes())
	}
	limit -= limit % sizeUnit
	n := max(cmp.Or(required, min(defaultSize, limit)), least, sizeUnit)
	if n > limit {
		return 0, status.Errorf(codes.OutOfRange, "the volume needs %d bytes, rounded up to whole MiB, which exceeds the "+
			"limit of %d; next: correct the resources of the claim%s", n, limit, plugin.RecreateClaim)
	}
	return (n + sizeUnit - 1) / sizeUnit * sizeUnit, nil
}

func inRange(r *csi.CapacityRange, n int64) bool {
	return n >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || n <= r.GetLimitBytes())
}

// ControllerExpandVolume grows a volume, unless it is already large enough.
func (s *Server) ControllerExpandVolume(ctx context.Context, q *csi.ControllerExpandVolumeRequest) (
	*csi.ControllerExpandVolumeResponse, error) {
	if q.GetCapacityRange().GetRequiredBytes() == 0 {
		return nil, plugin.Required("capacity_range.required_bytes", "")
	}
	id, malformed := plugin.ParseVolumeID(q.GetVolumeId())
	want, err := chooseSize(q.GetCapacityRange(), 0)
	if err = cmp.Or(err, malformed); err != nil {
		return nil, err
	}
	t, err := s.tokens.tenantFor(id)
	if err != nil {
		return nil, err
	}
	// An expansion can wait for a storage node, so it does not exclude the other operations on the volume.
	return plugin.Run(ctx, s.ops, "expand", id.UUID+"/size", func(ctx context.Context) (*csi.ControllerExpandVolumeResponse, error) {
		v, err := t.volume(ctx, id.UUID)
		if err == nil && v.Size < want {
			v, err = call(ctx, t, api.RouteResizeVolume, api.Named[api.VolumeResize]{Name: id.UUID, Body: api.VolumeResize{Size: want}})
		}
		if refusal := plugin.Status(err); refusal.Code() == codes.ResourceExhausted {
			// After that code, the resizer would insist on this size even if the claim is corrected.
			return nil, status.Error(codes.OutOfRange, refusal.Message()+"; or lower the request of the claim")
		}
		// A block volume also needs the node, which resizes its multipath device.
		return &csi.ControllerExpandVolumeResponse{CapacityBytes: v.Size, NodeExpansionRequired: true}, err
	})
}

// GetCapacity returns the space for new volumes of a StorageClass.
func (s *Server) GetCapacity(ctx context.Context, q *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	c, err := parseClass(q.GetParameters())
	if err != nil {
		return nil, err
	}
	t, err := s.tokens.tenant()
	if err != nil {
		return nil, err
	}
	// While a node is down, volumes are created with fewer replicas.
	var space api.Capacity
	for n := c.replicas; n >= c.minReplicas; n-- {
		if space, err = call(ctx, t, api.RouteGetCapacity, api.CapacityQuery{Replicas: n}); err != nil {
			return nil, err
		}
		if space.Nodes >= n {
			break
		}
	}
	if space.QuotaLeft != nil {
		space.Free = min(space.Free, *space.QuotaLeft)
	}
	return &csi.GetCapacityResponse{AvailableCapacity: space.Free,
		MaximumVolumeSize: wrapperspb.Int64(space.Largest - space.Largest%sizeUnit)}, nil
}
