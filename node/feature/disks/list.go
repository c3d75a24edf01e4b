package disks

import (
	"cmp"
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const listKind = "DiskList"

// placeList selects the node that lists the disks. Only the leader serves a request with a token.
func placeList(_ context.Context, who api.Principal, _ api.None) (httpapi.Placement, error) {
	if by, _ := callerOf(who, ""); by.HasToken() {
		return httpapi.AsChange, nil
	}
	return httpapi.AsRead, nil
}

func (d *disks) list(ctx context.Context, who api.Principal, _ api.None) (api.List[api.Disk], error) {
	if by, _ := callerOf(who, ""); by.HasToken() {
		return d.listFor(ctx, by)
	}
	p := d.View(ctx)
	return httpapi.List(listKind, api.Status{Stale: p.Stale, Index: p.Index}, List(p)), nil
}

// List returns all disks, ordered by volume and host.
func List(p status.View) []api.Disk {
	out := []api.Disk{}
	eachDisk(p.Storage, func(v *storage.Volume, h *storage.DiskHost) { out = append(out, diskOf(p.Members, v, h)) })
	return out
}

// listFor returns the disks that a host or a tenant may see. It fails without quorum, because a
// host discards its unwritten data when its disk is missing from the list.
func (d *disks) listFor(ctx context.Context, by storage.DiskCaller) (api.List[api.Disk], error) {
	err := d.Current(ctx)
	if err != nil {
		return api.List[api.Disk]{}, api.Errorf(api.CodeNoQuorum, "clusteradm quorum show, on a node", "list disks: %v", err)
	}
	var items []api.Disk
	var index uint64
	leases := d.Table.Leases()
	d.Cluster().Read(func(view machines.View) {
		if err = view.Storage.CheckCaller(by); err != nil {
			return
		}
		index = view.Index
		nodes := view.Members.State()
		eachDisk(view.Storage.Shared(), func(v *storage.Volume, h *storage.DiskHost) {
			own := view.Storage.VisibleHost(by, h)
			if !view.Storage.Visible(by, v) || by.Kind == storage.ByHost && !own {
				return
			}
			x := diskOf(nodes, v, h)
			x.UUID = v.UUIDFor(view.Storage.TenantOf(by))
			switch {
			case by.Kind == storage.ByHost:
				x.Access = accessOf(view, v, h)
				x.Access.SafeToTrim = safeToTrim(v, leases)
			case own:
				x.HostKey = view.Storage.Host(h.Name).Key
			default: // an operator has attached the tenant's volume elsewhere
				x.Host, x.Initiator = "", ""
			}
			items = append(items, x)
		})
	})
	return httpapi.List(listKind, api.Status{Index: index}, items), err
}

// eachDisk calls f for every host of every disk, ordered by volume and host.
func eachDisk(s *storage.State, f func(*storage.Volume, *storage.DiskHost)) {
	var attached []*storage.Volume
	for _, v := range s.Volumes {
		if v.Disk != nil {
			attached = append(attached, v)
		}
	}
	slices.SortFunc(attached, func(a, b *storage.Volume) int { return cmp.Compare(a.Name, b.Name) })
	for _, v := range attached {
		for i := range v.Disk.Hosts {
			f(v, &v.Disk.Hosts[i])
		}
	}
}

func diskOf(nodes *members.State, v *storage.Volume, h *storage.DiskHost) api.Disk {
	x := api.Disk{Volume: v.Name, UUID: v.Config.UUID, Size: v.Config.Size, Host: h.Name, Initiator: h.Initiator,
		Target: v.Disk.Target, Shared: v.Disk.MultiHost(), MaxHosts: v.Disk.MaxHosts, ReadOnly: h.ReadOnly,
		Served: h.Process != ""}
	r := nodes.Members[h.Name]
	if h.Member {
		x.Lost = r == nil || r.Status == members.Fenced || r.Status == members.Left
	}
	return x
}
