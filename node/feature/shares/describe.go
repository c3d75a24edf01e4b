package shares

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// statusTime is how long a list waits for the status of a node's file servers.
const statusTime = 2 * time.Second

// statuses has the status of file servers by service.
type statuses = map[string]nashost.Status

func statusOn(st *service.State, node string) statuses {
	out := statuses{}
	for name, x := range st.Services {
		n, ok := resource.NASOf(x.InUse())
		if !ok || x.Owner == nil || x.Owner.Node != node {
			continue
		}
		var s nashost.Status
		if in := nashost.At(n.Address.Addr()); in.Read(nashost.StatusFile, &s) == nil {
			_ = in.Read(nashost.ProblemFile, &s.Problem)             // the file is missing until the first check
			_ = in.Read(nashost.UndecryptableFile, &s.Undecryptable) // the file may be missing too
			out[name] = s
		}
	}
	return out
}

func (f *shares) localStatus() statuses { return statusOn(f.state(), f.Self().Node) }

// isSilent reports whether x is a running file server whose status is missing.
func isSilent(servers statuses, x *service.Service) bool {
	_, reported := servers[x.Name]
	return !reported && x.IsNAS() && runs(x)
}

// queryServers returns the status of the file servers whose nodes respond.
func (f *shares) queryServers(st *service.State) statuses {
	ctx, cancel := context.WithTimeout(f.Context, statusTime)
	defer cancel()
	owners := f.hosts(func(node string) bool {
		return slices.ContainsFunc(st.List(), func(x *service.Service) bool { return x.IsNAS() && runs(x) && x.Owner.Node == node })
	})
	out := statuses{}
	for _, reported := range localnode.AskAll(owners, func(p localnode.Peer) (statuses, error) {
		if p.Name == f.Self().Node {
			return f.localStatus(), nil
		}
		return api.Call(ctx, f.Client(p), routeStatus, api.None{})
	}) {
		maps.Copy(out, reported)
	}
	return out
}

func runs(x *service.Service) bool {
	return x.Owner != nil && x.Owner.Phase == service.Started && x.Owner.Stop == "" && !x.Owner.Fenced
}

func (f *shares) listShares(status.View) []api.Share {
	st := f.state()
	return describeAll(st, f.queryServers(st))
}

func describeAll(st *service.State, servers statuses) []api.Share {
	return convert(nasconf.Sorted(st.Sharing.Shares), func(s nasconf.Share) api.Share { return describe(st, s, servers) })
}

func (f *shares) show(name string) (api.Share, error) {
	st := f.state()
	s, err := find(st.Sharing.Shares, "share", name)
	if err != nil {
		return api.Share{}, err
	}
	return describe(st, s, f.queryServers(st)), nil
}

func describe(st *service.State, s nasconf.Share, servers statuses) api.Share {
	x := st.Services[s.Service]
	n, _ := resource.NASOf(&x.Spec)
	out := api.Share{Name: s.Name, State: api.ShareOnline, Comment: s.Comment, Service: s.Service, Volume: n.Volume,
		Address: n.Address.Addr().String(), NFS3: n.NFS3, SMB: s.SMB, Guest: s.Guest, Quota: s.Quota,
		SMBNetworks: s.SMBNetworks, SMBEncrypt: s.SMBEncrypt, Admins: s.Admins, ClientGroups: n.ClientGroups,
		NFS:   convert(s.NFS, func(e nasconf.Export) api.ShareExport { return api.ShareExport(e) }),
		Allow: convert(s.Allow, func(g nasconf.Grant) api.ShareGrant { return api.ShareGrant(g) })}
	if o := x.Owner; o != nil && o.Phase == service.Starting && o.Stop == "" && !o.Fenced {
		out.State, out.Why, out.Node = api.ShareStarting, "service "+x.Name+" is starting on "+o.Node, o.Node
		return out
	}
	if !runs(x) {
		out.State, out.Why = api.ShareOffline, "service "+x.Name+" is not running"
		return out
	}
	out.Node = x.Owner.Node
	server, known := servers[s.Service]
	switch {
	case !known:
		out.State, out.Why = api.ShareUnknown, out.Node+" has not reported the status of its file server"
		return out
	case server.Version < st.Sharing.Version:
		out.State, out.Why = api.ShareUpdating, out.Node+" is applying a change"
	case server.Error != "":
		out.State, out.Why = api.ShareDegraded, server.Error
	case server.Problem != "" || server.Failures[s.Name] != "":
		out.State, out.Why = api.ShareUnhealthy, cmp.Or(server.Failures[s.Name], server.Problem)
	case server.ReadOnly != nil && s.SMB:
		out.Why = readOnlyText(server.ReadOnly) + "; unmount the shares on them, and then run " +
			acceptRestore(x.Name, server.ReadOnly.Token)
	case len(server.Undecryptable) > 0 && s.SMB:
		out.Why = out.Node + " cannot decrypt the SMB passwords of " + nameSome(server.Undecryptable)
	}
	describeFiles(&out, st, s, server)
	out.Usage, out.Versions = &api.ShareUsage{Used: server.Shares[s.Name], Free: server.Free}, server.Snapshots[s.Name]
	if s.Quota > 0 {
		out.Usage.Free = min(server.Free, max(0, s.Quota-out.Usage.Used))
	}
	for _, c := range server.Clients {
		if c.Share == s.Name || c.Protocol == "nfs" && exportedTo(s, c.Address) {
			out.Clients = append(out.Clients, api.ShareClient{Protocol: c.Protocol, Address: c.Address, User: c.User})
		}
	}
	return out
}

func exportedTo(s nasconf.Share, client string) bool {
	a, _ := netip.ParseAddr(client) // no network contains an invalid address
	return slices.ContainsFunc(s.NFS, func(e nasconf.Export) bool {
		network, err := netip.ParsePrefix(e.Network)
		return err == nil && network.Contains(a)
	})
}

// Served returns the shares that this node is serving. node is its name.
func Served(st *service.State, node string) []api.Share {
	return slices.DeleteFunc(describeAll(st, statusOn(st, node)), func(s api.Share) bool { return s.Usage == nil })
}
