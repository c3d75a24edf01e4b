package netcheck

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// linkInterval is how often the list of failed links is updated.
const linkInterval = 500 * time.Millisecond

// WatchLinks keeps the result of FailedLinks up to date.
func (re *Checker) WatchLinks(ctx context.Context) {
	var silent status.FailureTracker
	for re.Clock.Sleep(ctx, linkInterval) == nil {
		own, dual, single := re.linkPeers()
		var failed []lease.FailedLink
		for _, r := range dual {
			failed = append(failed, re.comparedLinks(&r)...)
		}
		failed = append(failed, re.singleLinks(ctx, single, &silent)...)
		for i := range failed {
			host := own.Host(failed[i].Alt)
			failed[i].NoCarrier, failed[i].Subnet = !hasCarrier(host), subnetOf(host)
		}
		re.links.Store(&failed)
	}
}

// FailedLinks returns the links from this node to other nodes that do not work reliably.
func (re *Checker) FailedLinks() []lease.FailedLink {
	if failed := re.links.Load(); failed != nil {
		return *failed
	}
	return nil
}

// linkPeers returns this node's addresses, the nodes with which it shares two networks, and the nodes
// with which it shares only one although a lease may survive the loss of that network. The latter
// matter only if they share a kernel lockspace with this node.
func (re *Checker) linkPeers() (own members.Addresses, dual, single []members.Record) {
	re.Cluster().Read(func(v machines.View) {
		me, _ := v.Members.Get(re.Self().Node)
		own = me.Addresses
		all := v.Members.State().List()
		if !slices.ContainsFunc(all, func(r members.Record) bool { return r.Addresses.Alt != "" }) {
			return
		}
		locks := v.Locks.State()
		for _, r := range all {
			switch {
			case r.Name == me.Name || r.Status == members.Left:
			case own.Alt != "" && r.Addresses.Alt != "":
				dual = append(dual, r)
			case status.ShareKernelLocks(locks, me.Name, r.Name):
				single = append(single, r)
			}
		}
	})
	return own, dual, single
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

// singleLinks returns the links to those of the nodes whose first address does not respond. The node
// may be down, so the leader uses such a report only while both nodes have a lease.
func (re *Checker) singleLinks(ctx context.Context, nodes []members.Record, silent *status.FailureTracker) (out []lease.FailedLink) {
	var wg sync.WaitGroup
	var names []string
	for _, r := range nodes {
		names = append(names, r.Name)
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			began := re.Clock.Now()
			c, err := multihome.Connect(ctx, r.Addresses.Raft, onHost(r.Addresses.API, r.Addresses.Host(false)))
			if err == nil {
				_ = c.Close()
			}
			if err == nil || errors.Is(err, syscall.ECONNREFUSED) {
				silent.Clear(r.Name)
			} else {
				silent.Fail(r.Name, reason(err), began)
			}
		})
	}
	wg.Wait()
	silent.Retain(names)
	for _, f := range silent.List(re.Clock.Now(), probeTimeout) {
		out = append(out, lease.FailedLink{Node: f.Name, Faulty: f.For >= unreachableAfter, Dead: f.For})
	}
	return out
}

// onHost returns the port of addr on another host.
func onHost(addr, host string) string {
	_, port, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(host, port)
}

// altPorts returns the ports between nodes again, on the second address of each node that shares two
// networks with the node me.
func altPorts(v machines.View, me string, ports []lease.Port) (out []lease.Port) {
	if own, _ := v.Members.Get(me); own.Addresses.Alt == "" {
		return nil
	}
	for _, p := range ports {
		r, _ := v.Members.Get(p.Node)
		if r.Addresses.Alt == "" || p.What == "iscsi" || p.What == status.KernelLocks {
			continue
		}
		if alt := onHost(p.Address, r.Addresses.Alt); alt != p.Address {
			out = append(out, lease.Port{Node: p.Node, What: p.What, Address: alt})
		}
	}
	return out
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
