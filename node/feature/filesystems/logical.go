package filesystems

import (
	"context"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// This file has the leader's handling of the requests for a filesystem on a logical volume.

// validateLogical checks and normalizes the logical volume of a request, if it has one.
func (f *filesystems) validateLogical(q *api.FilesystemCreate) error {
	if q.LogicalVolume == "" {
		return nil
	}
	lv, err := sharedlv.Parse(q.LogicalVolume)
	if err == nil {
		err = meta.CheckVolumeName(lv.Volume)
	}
	switch {
	case err != nil:
		return api.Errorf(api.CodeUsage, "lvs", "%v", err)
	case q.Replicas != 0 || q.Reserved != nil:
		return api.Errorf(api.CodeUsage, "omit --replicas and --reserve",
			"a logical volume has neither replicas nor a reservation; those belong to the disks of its volume group")
	case f.Format() < clusterformat.LogicalVolumes:
		return api.Errorf(api.CodeRefused, "clusteradm upgrade run",
			"a managed filesystem on a logical volume needs cluster format %d", clusterformat.LogicalVolumes)
	}
	q.LogicalVolume = lv.String()
	return nil
}

// checkLogicalUnused returns an error if a filesystem already has the logical volume with a name.
func (all records) checkLogicalUnused(lv string) error {
	for name, r := range all {
		if r.logicalName() == lv {
			return api.Errorf(api.CodeExists, advice.Run("fs show %s", name), "filesystem %s already has logical volume %s", name, lv)
		}
	}
	return nil
}

// logicalName returns GROUP/VOLUME, or "" for a filesystem on a volume of the cluster.
func (r *record) logicalName() string {
	if r.Logical == nil {
		return ""
	}
	return r.Logical.Name
}

// logicalMount returns the value for claim.LogicalMount.
func (r *record) logicalMount() string {
	if r.Logical == nil {
		return ""
	}
	return r.Mount
}

// adoptLogical is like adopt, for a logical volume.
func (f *filesystems) adoptLogical(ctx context.Context, q api.FilesystemCreate, all records) (api.ManagedFilesystem, error) {
	if err := validateName(q.Name, "adopt"); err != nil {
		return api.ManagedFilesystem{}, err
	}
	err := validateMount(&q, "adopt")
	if err == nil {
		err = f.validateLogical(&q)
	}
	r, warning := all[q.Name], ""
	switch {
	case err != nil:
	case r != nil:
		q.Size = r.Size
		err = r.checkRepeated(&q)
	default:
		c := f.observe(nil)
		if r, err = f.recordFor(all, c, &q); err != nil {
			break
		}
		r.Existing = true
		check := checkRequest{Mount: q.Mount, Logical: logicalCheck{Name: q.LogicalVolume, Adopt: true}}
		if warning, err = f.checkPrerequisites(ctx, c, r.hostNames(), check); err == nil {
			_, err = f.update(ctx, func(all records) error { all[q.Name] = r; return nil })
		}
	}
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	return f.request(ctx, q.Name, (*record).mountOnAllHosts, warning)
}

// extendRequest is the body of pathExtend.
type extendRequest struct {
	Volume string `json:"volume"` // GROUP/VOLUME
	Size   int64  `json:"size"`
}

// routeExtend grows a logical volume, and responds with its new size.
var routeExtend = func() api.Endpoint[extendRequest, extendRequest] {
	route := httpapi.NodeRoute[extendRequest, extendRequest]("POST", pathExtend, api.ForMembers)
	route.Format, route.Feature = clusterformat.LogicalVolumes, "growing a logical volume"
	return route
}()

func (f *filesystems) extendHandler(ctx context.Context, _ api.Principal, q extendRequest) (extendRequest, error) {
	res, err := f.agent.execute(ctx, step{Kind: stepResize, Volume: q.Volume, Logical: true, Size: q.Size})
	return extendRequest{q.Volume, res.Size}, err
}

// extendLogical has a host grow the logical volume of a filesystem, and returns the new size.
func (f *filesystems) extendLogical(ctx context.Context, name string, r *record, size int64) (int64, error) {
	c := f.observe(f.Table.Leases())
	hosts := r.hostNames()
	i := slices.IndexFunc(hosts, func(node string) bool { return c.reports[node][r.ID].DeviceSize > 0 })
	if i < 0 {
		return 0, api.Errorf(api.CodeConflict, advice.Run("fs show %s", name), "logical volume %s is not active on any host",
			r.Logical.Name)
	}
	q := extendRequest{r.Logical.Name, size}
	if hosts[i] == f.Self().Node {
		grown, err := f.extendHandler(ctx, api.Principal{}, q)
		return grown.Size, err
	}
	peer, err := f.Peer(hosts[i])
	if err != nil {
		return 0, err
	}
	grown, err := api.Call(ctx, f.Client(peer), routeExtend, q)
	if errors.Is(err, context.DeadlineExceeded) {
		err = api.Errorf(api.CodeTimeout, "repeat the command", "%s has not grown logical volume %s in time", hosts[i], q.Volume)
	}
	return grown.Size, err
}
