package listeners

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/wildcard"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A member's record has one address for a wildcard portal, although the portal accepts logins on every
// network of the node. The other addresses are in a setting, so that discovery also lists them while
// the node is down.

// maxPortals limits the setting on a node with very many interfaces.
const maxPortals = 256

func workerState(v machines.View) any {
	out := map[string][]ipc.NetworkPortal{}
	for _, r := range v.Members.State().List() {
		if portals := wildcard.Of(v, &r); len(portals) > 0 {
			out[r.Name] = portals
		}
	}
	return out
}

// link is a network interface.
type link struct {
	name    string
	running bool
	addrs   []netip.Prefix
}

// networkPortals returns the addresses of this node's wildcard portals, or nil if they are unknown.
func (l *listeners) networkPortals(own *members.Record) []ipc.NetworkPortal {
	if !l.CaughtUp() {
		return nil
	}
	ports := wildcardPorts(slices.Concat(l.Workers.Listen(l.Config.Listen).ISCSI, own.Portals))
	if !l.Config.Roles.Storage || len(ports) == 0 {
		return []ipc.NetworkPortal{}
	}
	links, err := readLinks()
	if err != nil {
		l.Log.Debug("cannot list the network interfaces", zap.Error(err))
		return nil
	}
	var recorded []ipc.NetworkPortal
	l.Cluster().Read(func(v machines.View) { recorded = wildcard.Of(v, own) })
	return portalsOn(links, ports, recorded)
}

// wildcardPorts returns the ports of those portals that listen on all addresses.
func wildcardPorts(portals []string) (out []uint16) {
	for _, p := range portals {
		host, text, _ := net.SplitHostPort(p)
		if port, err := strconv.ParseUint(text, 10, 16); err == nil && (host == "" || net.ParseIP(host).IsUnspecified()) {
			out = append(out, uint16(port))
		}
	}
	return out
}

// readLinks returns the interfaces with their lasting addresses. It omits secondary IPv4 and temporary IPv6
// addresses, and those with a host prefix, which floating addresses have. They may soon belong to another node.
func readLinks() (out []link, err error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, err
	}
	for _, i := range interfaces {
		x := link{name: i.Name, running: i.Flags&net.FlagRunning != 0}
		for _, a := range addrs {
			if a.LinkIndex != i.Index || a.Flags&(unix.IFA_F_SECONDARY|unix.IFA_F_DADFAILED) != 0 {
				continue
			}
			if p, err := netip.ParsePrefix(a.IPNet.String()); err == nil && p.Addr().IsGlobalUnicast() && !p.IsSingleIP() {
				x.addrs = append(x.addrs, p)
			}
		}
		out = append(out, x)
	}
	return out, nil
}

// portalsOn returns each of the ports on each address of the links. An interface that has lost its address
// with its carrier keeps the recorded portals, because open-iscsi forgets a portal that a discovery omits.
func portalsOn(links []link, ports []uint16, recorded []ipc.NetworkPortal) []ipc.NetworkPortal {
	out := []ipc.NetworkPortal{}
	for _, x := range links {
		for _, port := range ports {
			for _, a := range x.addrs {
				out = append(out, ipc.NetworkPortal{Prefix: a.String(), Port: port, Interface: x.name})
			}
		}
		for _, p := range recorded {
			if p.Interface == x.name && !x.running && len(x.addrs) == 0 && slices.Contains(ports, p.Port) {
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, func(a, b ipc.NetworkPortal) int {
		return cmp.Or(strings.Compare(a.Prefix, b.Prefix), cmp.Compare(a.Port, b.Port), strings.Compare(a.Interface, b.Interface))
	})
	out = slices.Compact(out)
	return out[:min(len(out), maxPortals)]
}

// recordPortals is the leader task that stores the reported portals, and deletes those of removed nodes.
func (l *listeners) recordPortals(ctx context.Context) {
	if l.Format() < clusterformat.Listeners {
		return
	}
	leases := l.Table.Leases()
	var changes []fsm.Command
	l.Cluster().Read(func(v machines.View) {
		keep := map[string]bool{}
		for _, m := range v.Members.State().List() {
			key, seen := wildcard.Key(&m), leases[m.Name]
			keep[key] = true
			r, _ := lease.FeatureReport[report](seen, ipc.ListenFeature)
			if seen.Left <= 0 || r.Portals == nil || slices.Equal(r.Portals, wildcard.Of(v, &m)) {
				continue
			}
			if b, err := json.Marshal(r.Portals); err == nil {
				old, _ := v.Settings.Get(key)
				changes = append(changes, settings.Set{Key: key, Value: string(b), Version: old.Version})
			}
		}
		for _, key := range v.Settings.KeysWithPrefix(wildcard.KeyPrefix) {
			if !keep[key] {
				old, _ := v.Settings.Get(key)
				changes = append(changes, settings.Delete{Key: key, Version: old.Version})
			}
		}
	})
	for _, c := range changes {
		if _, err := l.Apply(ctx, c); err != nil {
			if ctx.Err() == nil {
				l.Log.Warn("cannot record the networks of a node's portals", zap.Error(err))
			}
			return
		}
	}
}
