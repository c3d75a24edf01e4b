package controller

import (
	"cmp"
	"context"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// DeleteVolume deletes a volume that is not attached. The cluster keeps its snapshots, or refuses the
// deletion if its format is too old for that.
func (s *Server) DeleteVolume(ctx context.Context, q *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	id, err := plugin.ParseVolumeID(q.GetVolumeId())
	if plugin.IsUUID(q.GetVolumeId()) { // a handwritten PersistentVolume, whose volume would be left behind
		return &csi.DeleteVolumeResponse{}, s.refuseBareUUID(ctx, q.GetVolumeId())
	}
	if err != nil { // no such volume can exist
		return &csi.DeleteVolumeResponse{}, plugin.Required("volume_id", q.GetVolumeId())
	}
	return change(ctx, s, "delete", id, func(ctx context.Context, t *tenant) (*csi.DeleteVolumeResponse, error) {
		err := t.remove(ctx, api.RouteDeleteVolume.With(api.VolumeDelete{Name: id.UUID}))
		if err != nil && api.AsError(err).Reason == api.ReasonAttached { // a detach would let the next retry delete it
			err = api.Errorf(api.CodeRefused, "if the data is still needed, set the reclaim policy of this PersistentVolume "+
				"to Retain; otherwise run "+advice.Run("disk detach %s --host HOST", id.UUID), "%v", err)
		}
		return &csi.DeleteVolumeResponse{}, err
	})
}

// refuseBareUUID returns an error if the tenant has a volume with this UUID.
func (s *Server) refuseBareUUID(ctx context.Context, uuid string) error {
	t, err := s.tokens.tenant()
	if err == nil {
		_, err = t.volume(ctx, uuid)
	}
	switch {
	case isNotFound(err):
		return nil
	case err != nil:
		return err
	}
	return api.Errorf(api.CodeRefused, advice.Run("volume delete %s", uuid)+", if its data is no longer needed",
		"volume %s was not deleted: the volumeHandle must be %s", uuid, t.volumeID(uuid))
}

// ControllerModifyVolume changes the I/O limits that the request names, and keeps the others.
func (s *Server) ControllerModifyVolume(ctx context.Context, q *csi.ControllerModifyVolumeRequest) (
	*csi.ControllerModifyVolumeResponse, error) {
	id, err := plugin.ParseVolumeID(q.GetVolumeId())
	if err != nil {
		return nil, err
	}
	return change(ctx, s, "modify", id, func(ctx context.Context, t *tenant) (*csi.ControllerModifyVolumeResponse, error) {
		v, err := t.volume(ctx, id.UUID)
		if err != nil {
			return nil, err
		}
		limits, err := withAttributes(v.Limits, q.GetMutableParameters())
		if err != nil {
			return nil, err
		}
		return &csi.ControllerModifyVolumeResponse{}, t.setLimits(ctx, &v, limits)
	})
}

func (t *tenant) setLimits(ctx context.Context, v *api.Volume, limits api.VolumeLimits) error {
	if v.Limits == limits {
		return nil
	}
	_, err := call(ctx, t, api.RouteLimitVolume, api.Named[api.VolumeLimits]{Name: v.UUID, Body: limits})
	return err
}

// ValidateVolumeCapabilities confirms the capabilities if the volume supports all of them.
func (s *Server) ValidateVolumeCapabilities(ctx context.Context, q *csi.ValidateVolumeCapabilitiesRequest) (
	*csi.ValidateVolumeCapabilitiesResponse, error) {
	if len(q.GetVolumeCapabilities()) == 0 {
		return nil, plugin.Required("volume_capabilities", "")
	}
	id, malformed := plugin.ParseVolumeID(q.GetVolumeId())
	t, err := s.tokens.tenantFor(id)
	if err = cmp.Or(malformed, err); err != nil {
		return nil, err
	}
	v, err := t.volume(ctx, id.UUID)
	if err != nil {
		return nil, err
	}
	var out csi.ValidateVolumeCapabilitiesResponse
	switch least, err := checkCapabilities(q.GetVolumeCapabilities()); {
	case err != nil:
		out.Message = plugin.Status(err).Message()
	case v.Size < least:
		out.Message = "the filesystem needs a volume of at least " + size.Format(least)
	default:
		out.Confirmed = &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: q.GetVolumeCapabilities()}
	}
	return &out, nil
}

// ListVolumes lists the tenant's volumes by name. A token is the name of the last volume of a page.
func (s *Server) ListVolumes(ctx context.Context, q *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	t, err := s.tokens.tenant()
	if err != nil {
		return nil, err
	}
	after := q.GetStartingToken()
	if err := checkPage(q.GetMaxEntries(), after, strings.HasPrefix(after, t.owned(""))); err != nil {
		return nil, err
	}
	nodes, err := t.publishedNodes(ctx)
	if err != nil {
		return nil, err
	}
	l, err := list(ctx, t, api.RouteListVolumes.With(api.VolumeQuery{List: &api.ListQuery{After: after, Limit: int(q.GetMaxEntries())}}))
	out := &csi.ListVolumesResponse{NextToken: l.Next}
	for _, v := range l.Items {
		out.Entries = append(out.Entries, &csi.ListVolumesResponse_Entry{
			Volume: &csi.Volume{VolumeId: t.volumeID(v.UUID), CapacityBytes: v.Size},
			Status: &csi.ListVolumesResponse_VolumeStatus{PublishedNodeIds: nodes[v.UUID]}})
	}
	return out, err
}

// checkPage validates the paging fields of a request.
func checkPage(entries int32, after string, wellFormed bool) error {
	switch {
	case entries < 0:
		return plugin.Invalid("invalid max_entries %d: must not be negative", entries)
	case after != "" && !wellFormed:
		return status.Errorf(codes.Aborted, "invalid starting_token %.130q; next: list again from the beginning", after)
	}
	return nil
}
