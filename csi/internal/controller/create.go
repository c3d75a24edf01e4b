package controller

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
)

// creation is a valid request for a volume.
type creation struct {
	*class
	request *csi.CreateVolumeRequest
	name    string            // without the tenant
	size    int64             // bytes
	source  *api.VolumeSource // nil for an empty volume
	origin  plugin.VolumeID   // the volume of source
}

func parseCreation(q *csi.CreateVolumeRequest) (*creation, error) {
	if len(q.GetVolumeCapabilities()) == 0 {
		return nil, plugin.Required("volume_capabilities", "")
	}
	least, err := checkCapabilities(q.GetVolumeCapabilities())
	if err = cmp.Or(plugin.Required("name", q.GetName()), err); err != nil {
		return nil, err
	}
	// A block volume only gets a warning, because release 0.3.0 has created it.
	if all := q.GetVolumeCapabilities(); unattachable(all) && all[0].GetBlock() == nil {
		return nil, plugin.Invalid("%s", unattachableMessage)
	}
	c := &creation{request: q, name: plugin.SafeName(q.GetName())}
	if c.class, err = parseClass(q.GetParameters()); err != nil {
		return nil, err
	}
	if c.limits, err = withAttributes(c.limits, q.GetMutableParameters()); err != nil {
		return nil, err
	}
	if err = c.parseSource(q.GetVolumeContentSource()); err != nil {
		return nil, err
	}
	if c.source == nil && !slices.ContainsFunc(q.GetVolumeCapabilities(), usableWhenEmpty) {
		return nil, plugin.Invalid("a new ReadOnlyMany volume would have no filesystem; next: give the claim a dataSource, " +
			"or create it with ReadWriteOnce")
	}
	if r := q.GetCapacityRange(); c.source != nil && r.GetRequiredBytes() == 0 && r.GetLimitBytes() == 0 {
		return c, nil // the size 0 selects the size of the source
	}
	c.size, err = chooseSize(q.GetCapacityRange(), least)
	return c, err
}

const unattachableMessage = "Kubernetes cannot attach a claim that has both ReadOnlyMany and ReadWriteOnce; " +
	"next: fill a ReadWriteOnce claim, and use it as the dataSource of a ReadOnlyMany claim"

// unattachable reports whether the attacher of Kubernetes refuses a volume with these valid capabilities.
func unattachable(all []*csi.VolumeCapability) bool {
	var oneNode, readers, writers bool
	for _, c := range all {
		a, _ := plugin.ParseAccess(c) // the caller has validated c
		oneNode, readers, writers = oneNode || !a.Shared, readers || a.Shared && a.ReadOnly, writers || a.Shared && !a.ReadOnly
	}
	return oneNode && readers && !writers
}

// usableWhenEmpty reports whether a capability suits a volume that has no filesystem yet.
func usableWhenEmpty(c *csi.VolumeCapability) bool {
	return c.GetMount() == nil || c.GetAccessMode().GetMode() != csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
}

func (c *creation) parseSource(from *csi.VolumeContentSource) (err error) {
	if from == nil {
		return nil
	}
	if from.GetSnapshot() == nil {
		c.origin, err = plugin.ParseVolumeID(from.GetVolume().GetVolumeId())
		c.source = &api.VolumeSource{Volume: c.origin.UUID}
		return err
	}
	id := from.GetSnapshot().GetSnapshotId()
	volume, snapshot, ok := parseSnapshotID(id)
	if !ok {
		return api.Errorf(api.CodeNotFound, "clusteradm snapshot list -o json",
			"snapshot %.130q not found: the snapshotHandle must be VOLUME-HANDLE/SNAPSHOT-ID", id)
	}
	c.origin, c.source = volume, &api.VolumeSource{Volume: volume.UUID, Snapshot: snapshot}
	return nil
}

// CreateVolume creates a volume, or returns the volume that an earlier call has created.
func (s *Server) CreateVolume(ctx context.Context, q *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	c, err := parseCreation(q)
	if err != nil {
		return nil, err
	}
	t, err := s.tokens.tenantFor(c.origin)
	if err != nil {
		return nil, unfinished(err)
	}
	return plugin.Run(ctx, s.ops, "create", c.name, func(ctx context.Context) (*csi.CreateVolumeResponse, error) {
		v, err := t.create(ctx, c)
		if err != nil {
			return nil, err
		}
		warn := func(warning string) {
			s.log.Warn("volume created with a warning", zap.String("volume", v.Name), zap.String("warning", warning))
		}
		if v.Warning != "" {
			warn(v.Warning)
		}
		if unattachable(q.GetVolumeCapabilities()) {
			warn(unattachableMessage)
		}
		if err := t.setLimits(ctx, &v, c.limitsWithin(v.Limits)); err != nil {
			return nil, unfinished(err)
		}
		out := &csi.Volume{VolumeId: t.volumeID(v.UUID), CapacityBytes: v.Size, ContentSource: q.GetVolumeContentSource()}
		if c.maxNodes != 0 {
			out.VolumeContext = map[string]string{keyMaxNodes: strconv.Itoa(c.maxNodes)}
		}
		return &csi.CreateVolumeResponse{Volume: out}, nil
	})
}

// limitsWithin returns the requested limits, lowered to those that a clone has inherited. An operator has
// set the inherited limits, so the cluster would refuse higher ones.
func (c *creation) limitsWithin(inherited api.VolumeLimits) api.VolumeLimits {
	var none api.VolumeLimits
	if c.source == nil || inherited == none {
		return c.limits
	}
	l := cmp.Or(c.limits, inherited)
	lower := func(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) } // 0 means no limit
	return api.VolumeLimits{IOPS: lower(l.IOPS, inherited.IOPS), Bytes: lower(l.Bytes, inherited.Bytes),
		Burst: min(l.Burst, inherited.Burst)}
}

// unfinished returns err as UNAVAILABLE. After most other codes, the sidecars assume that nothing
// was created, and would never delete the object.
func unfinished(err error) error {
	return status.Error(codes.Unavailable, plugin.Status(err).Message())
}

// creationError returns err unchanged only if it proves that this creation has left nothing.
func creationError(err error) error {
	switch plugin.Status(err).Code() {
	case codes.OK, codes.InvalidArgument, codes.AlreadyExists, codes.OutOfRange, codes.ResourceExhausted, codes.NotFound:
		return err
	}
	return unfinished(err)
}

func (t *tenant) create(ctx context.Context, c *creation) (v api.Volume, err error) {
	q := api.VolumeCreate{Name: t.owned(c.name), Size: c.size, BlockSize: c.blockSize, Replicas: c.replicas,
		MinReplicas: c.minReplicas, Integrity: c.integrity, Encrypted: c.encrypted, Labels: &c.labels, IfNotExists: true,
		Source: c.source}
	old, err := t.volume(ctx, q.Name)
	if err != nil && !isNotFound(err) {
		return v, unfinished(err)
	}
	if err == nil && inRange(c.request.GetCapacityRange(), old.Size) {
		q.Size = old.Size
	}
	v, err = call(ctx, t, api.RouteCreateVolume, q)
	if err != nil && api.AsError(err).Reason == api.ReasonNoNodes {
		err = api.Errorf(api.CodeRefused, "clusteradm node list, or use a StorageClass with fewer replicas or minReplicas",
			"%v", err).WithReason(api.ReasonNoNodes)
	}
	return v, creationError(err)
}
