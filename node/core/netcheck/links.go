package netcheck

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// failedNetworks returns the new value of FailedLinks.
func (re *Checker) failedNetworks(plan probePlan) (failed []lease.FailedLink) {
	for _, r := range plan.dual {
		failed = append(failed, re.comparedLinks(&r)...)
	}
	failed = append(failed, re.table.silentNodes(re.Clock.Now())...)
	for i := range failed {
		host := plan.own.Host(failed[i].Alt)
		failed[i].NoCarrier, failed[i].Subnet = !hasCarrier(host), subnetOf(host)
	}
	return failed
}

// silentNodes returns the links to the nodes whose only shared address responds on no port. The node may be
// down, so the leader uses such a report only while both nodes have a lease.
func (t *table) silentNodes(now env.Boot) (out []lease.FailedLink) {
	t.mu.Lock()
	defer t.mu.Unlock()
	silence := map[string]time.Duration{}
	for p, r := range t.rows {
		if d, known := silence[p.Node]; r.purposes&forNetwork != 0 && (!known || r.silent.lasts(now) < d) {
			silence[p.Node] = r.silent.lasts(now)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(silence)) {
		if d := silence[node]; d >= probeTimeout {
			out = append(out, lease.FailedLink{Node: node, Faulty: d >= unreachableAfter, Dead: d})
		}
	}
	return out
}

// comparedLinks returns the failed links to a node with two addresses. A link has failed only if
// both the Raft port and the API port show it, because a firewall rule may affect a single port.
func (re *Checker) comparedLinks(r *members.Record) (out []lease.FailedLink) {
	raft, api := re.Network.Links(r.Name, r.Addresses.Raft), re.Network.Links(r.Name, r.Addresses.API)
	for _, alt := range []bool{false, true} {
		a, b := linkTo(raft, r.Addresses.Host(alt)), linkTo(api, r.Addresses.Host(alt))
		l := lease.FailedLink{Node: r.Name, Alt: alt, Faulty: a.Faulty && b.Faulty, Dead: min(a.Dead, b.Dead)}
		if l.Faulty || l.Dead > 0 {
			out = append(out, l)
		}
	}
	return out
}

func linkTo(links []multihome.Link, host string) multihome.Link {
	for _, l := range links {
		if localnode.WithoutPort(l.Address) == host {
			return l
		}
	}
	return multihome.Link{}
}

// hasCarrier reports whether an interface with a carrier has the address. It also returns true if that
// cannot be determined.
func hasCarrier(host string) bool {
	ip := net.ParseIP(host)
	interfaces, err := net.Interfaces()
	if err != nil || ip == nil || ip.IsLoopback() {
		return true
	}
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		has := slices.ContainsFunc(addrs, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(ip) })
		if err != nil || has && i.Flags&net.FlagRunning != 0 {
			return true
		}
	}
	return false
}

// subnetOf returns the subnet of a local address, or the zero value if no interface has the address.
func subnetOf(host string) netip.Prefix {
	ip, _ := netip.ParseAddr(host)
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == ip {
			return p.Masked()
		}
	}
	return netip.Prefix{}
}
