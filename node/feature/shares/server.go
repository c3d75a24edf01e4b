package shares

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"net/netip"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	// minSize is above the smallest filesystem that mkfs.xfs creates.
	minSize         = 512 << 20
	defaultReplicas = 2
	// mountOptions include wsync, which makes the creations and renames of SMB clients durable.
	mountOptions = "noatime,nosuid,nodev,wsync,usrquota,prjquota"
)

// serviceFor returns the request for a NAS service. Its ID depends only on its parameters, so a
// repeated creation recognizes its own volume and service, and adopts no others.
func serviceFor(name string, q *api.ShareServer) api.ServiceAdd {
	dir := "/srv/blockhouse-nas/" + name
	params := map[string]string{"directory": dir, "address": q.Address, "interface": q.Interface, "gateway": q.Gateway}
	maps.DeleteFunc(params, func(_, value string) bool { return value == "" })
	if q.NFS3 {
		params["nfs3"] = "true"
	}
	identity, _ := json.Marshal([]any{name, q}) // strings and numbers always marshal
	return api.ServiceAdd{Name: name, Nodes: q.Nodes, RequestID: uuid.NewSHA1(uuid.Nil, identity).String(),
		Resources: []api.ServiceResource{
			{Type: "fs", Name: "fs", Params: map[string]string{"volume": name, "directory": dir, "mkfs": "xfs",
				"options": mountOptions}},
			{Type: service.TypeNAS, Name: "nas", Params: params},
		}}
}

// createServer creates the volume and the service of a share, after all checks have passed.
func (f *shares) createServer(r *http.Request, st *service.State, share nasconf.Share, q *api.ShareServer) (string, error) {
	ctx, add := r.Context(), serviceFor(share.Service, q)
	if old := st.Services[add.Name]; old != nil {
		if old.Request == add.RequestID {
			return "", f.checkService(r, st, share)
		}
		return "", api.Errorf(api.CodeExists, "omit --size and --ip to use that service, or choose another name with --service",
			"service %s already exists with different settings", add.Name)
	}
	if q.Size < minSize {
		return "", api.Errorf(api.CodeUsage, "repeat the command with a larger --size",
			"the volume of a NAS service needs at least %s", status.Bytes(minSize))
	}
	if err := f.services.Check(ctx, add); err != nil {
		return "", err
	}
	address, _ := netip.ParsePrefix(q.Address) // Check has validated it
	allowed := func(node string) bool { return len(q.Nodes) == 0 || slices.Contains(q.Nodes, node) }
	err := f.checkNodes(ctx, allowed, checkRequest{needsOf(share, q.NFS3), address.Addr(), q.Interface})
	if err != nil {
		return "", err
	}
	warning, err := f.volumes.CreateVolume(r, api.VolumeCreate{Name: add.Name, Size: q.Size, RequestID: add.RequestID,
		Replicas: cmp.Or(q.Replicas, min(defaultReplicas, len(f.View(ctx).Members.Storage())))})
	if err != nil {
		return "", err
	}
	if err := f.services.Add(ctx, add); err != nil {
		e := httpapi.Error(err)
		return "", api.Errorf(e.Code, "repeat the command, which continues where it stopped",
			"volume %s was created, but its service was not: %s", add.Name, e.Message)
	}
	return warning, nil
}
