package shares

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// minSize is above the smallest filesystem that mkfs.xfs creates.
const minSize = 512 << 20

// serviceFor returns the request for a NAS service. Its ID depends only on its parameters, so a
// repeated creation recognizes its own volume and service, and adopts no others.
func serviceFor(name string, q *api.ShareServer) api.ServiceAdd {
	dir := "/srv/blockhouse-nas/" + name
	params := map[string]string{"directory": dir, "address": q.Address, "interface": q.Interface, "gateway": q.Gateway}
	maps.DeleteFunc(params, func(_, value string) bool { return value == "" })
	if q.NFS3 {
		params["nfs3"] = "true"
	}
	if q.ClientGroups {
		params["client_groups"] = "true"
	}
	identity, _ := json.Marshal([]any{name, q}) // strings and numbers always marshal
	return api.ServiceAdd{Name: name, Nodes: q.Nodes, RequestID: uuid.NewSHA1(uuid.Nil, identity).String(),
		Resources: []api.ServiceResource{
			{Type: "fs", Name: "fs", Params: map[string]string{"volume": cmp.Or(q.Volume, name), "directory": dir, "mkfs": "xfs",
				"options": "noatime," + nasconf.MountOptions}},
			{Type: service.TypeNAS, Name: "nas", Params: params},
		}}
}

// createServer creates the volume and the service of a share, after all checks have passed.
func (f *shares) createServer(ctx context.Context, who api.Principal, st *service.State, share nasconf.Share,
	q *api.ShareServer) (string, error) {
	add := serviceFor(share.Service, q)
	if old := st.Services[add.Name]; old != nil {
		if old.Request == add.RequestID || acceptsOwnersFor(old, q) {
			return "", f.checkService(ctx, st, share)
		}
		return "", api.Errorf(api.CodeExists, "omit --size, --volume and --ip to use that service, change it with "+
			"clusteradm service edit, or choose another name with --service",
			"service %s already exists with different settings", add.Name)
	}
	if err := f.checkVolume(q); err != nil {
		return "", err
	}
	if err := f.services.Check(ctx, add); err != nil {
		if e := httpapi.Error(err); e.Code == api.CodeUsage {
			err = api.Errorf(e.Code, "clusteradm share create --help", "%s", e.Message)
		}
		return "", err
	}
	address, _ := netip.ParsePrefix(q.Address) // Check has validated it
	allowed := func(node string) bool { return len(q.Nodes) == 0 || slices.Contains(q.Nodes, node) }
	err := f.checkNodes(ctx, allowed, checkRequest{needsOf(share, q.NFS3), address.Addr(), q.Interface})
	if err != nil {
		return "", err
	}
	if q.Volume != "" {
		return redundancyWarning(f.Storage().FindVolume(q.Volume)), f.services.Add(ctx, add)
	}
	warning, err := f.creator.CreateVolume(ctx, who, api.VolumeCreate{Name: add.Name, Size: q.Size, RequestID: add.RequestID,
		Replicas: cmp.Or(q.Replicas, f.creator.FilesystemReplicas(len(f.View(ctx).Members.Storage())))})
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

// acceptsOwnersFor reports whether a service has the volume and the address of a request, and was edited
// because the request had been refused for its owners.
func acceptsOwnersFor(x *service.Service, q *api.ShareServer) bool {
	n, ok := resource.NASOf(&x.Spec)
	return ok && n.AcceptsOwners && n.Volume == q.Volume && n.Address.String() == q.Address
}

func redundancyWarning(v *storage.Volume) string {
	if v == nil || len(v.Config.Members()) > 1 {
		return ""
	}
	return "volume " + v.Name + " has only one replica; add one with " + advice.Run("volume replica add %s", v.Name)
}

// checkVolume returns an error unless a request names a suitable volume or the size of a new one.
func (f *shares) checkVolume(q *api.ShareServer) error {
	size, next := q.Size, "repeat the command with a larger --size"
	if q.Volume != "" {
		v := f.Storage().FindVolume(q.Volume)
		switch {
		case q.Size != 0 || q.Replicas != 0:
			return api.Errorf(api.CodeUsage, "omit --size and --replicas", "an existing volume keeps its size and its replicas")
		case v == nil:
			return api.Errorf(api.CodeNotFound, "clusteradm volume list", "volume %.80q not found", q.Volume)
		case v.Disk != nil && len(v.Disk.Hosts) > 0:
			return api.Errorf(api.CodeRefused, "detach it, or name the NAS service that uses it with --service",
				"volume %s is attached to %s", v.Name, v.Disk.Hosts[0].Name)
		case v.IsView():
			return api.Errorf(api.CodeRefused, "create a writable clone with clusteradm snapshot clone", "volume %s is read-only", v.Name)
		}
		size, next = v.Config.Size, advice.Run("volume resize %s --size 512M", v.Name)
	}
	if size < minSize {
		return api.Errorf(api.CodeUsage, next, "the volume of a NAS service needs at least %s", status.Bytes(minSize))
	}
	return nil
}
