package control

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// advertiseIP resolves listen.advertise to an IP address. It runs once at startup, because the
// kernel's lock manager and gossip do not accept host names, and names cannot be resolved during a
// network outage. A result of "" leaves the choice to addrbook.Locals. That is correct on a
// host whose own name resolves to 127.0.1.1, as on Debian.
func (d *Daemon) advertiseIP(ctx context.Context, look lookupFunc) string {
	ip, err := resolveHost(ctx, d.cfg.Listen.Advertise, look)
	if err != nil {
		d.log.Warn("listen.advertise does not resolve to a usable address; advertising a local interface address instead",
			zap.String("name", d.cfg.Listen.Advertise), zap.Error(err))
	}
	return ip
}

// advertiseAltIP resolves listen.advertise_alt to an IP address. If the name does not resolve, the
// node keeps the second address that it last had, because the name server may be on a dead network.
func (d *Daemon) advertiseAltIP(ctx context.Context, look lookupFunc) string {
	ip, err := resolveHost(ctx, d.cfg.Listen.AdvertiseAlt, look)
	if err == nil {
		return ip
	}
	id, _, _ := identity.Load(d.cfg.DataDir) // Run reports a damaged identity
	d.log.Warn("listen.advertise_alt does not resolve to a usable address; keeping the previous second address",
		zap.String("name", d.cfg.Listen.AdvertiseAlt), zap.String("address", id.Alt), zap.Error(err))
	return id.Alt
}

type lookupFunc func(ctx context.Context, network, host string) ([]netip.Addr, error)

// resolveHost returns an IP address of name that other nodes can use.
func resolveHost(ctx context.Context, name string, look lookupFunc) (string, error) {
	if name == "" || net.ParseIP(name) != nil {
		return name, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	as, err := look(ctx, "ip", name)
	for _, a := range as {
		if a = a.Unmap(); !a.IsLoopback() || name == "localhost" {
			return a.String(), nil
		}
	}
	if err == nil {
		err = fmt.Errorf("the name resolves to %v on this node, which other nodes cannot reach", as)
	}
	return "", err
}

// alt returns this node's second address: the configured one, or else the one that the cluster has recorded.
func (d *Daemon) alt(id identity.Identity) string { return cmp.Or(d.cfg.Listen.AdvertiseAlt, id.Alt) }

// hosts returns the cluster addresses of all nodes, for the dialer.
func (m *member) hosts() (h multihome.Hosts) {
	alt := m.d.alt(m.identity())
	if alt == "" {
		return h
	}
	h.Own = multihome.Pair(m.advertised().Raft, alt)
	for _, p := range m.addresses.Peers() {
		h.Add(p.Name, p.Raft, p.Alt)
	}
	return h
}

// firstAddresses returns the first cluster address of each other node, with its Raft port.
func (m *member) firstAddresses() map[string]string {
	all := map[string]string{}
	for _, p := range m.identity().Peers {
		all[p.Name] = p.Raft
	}
	return all
}

// apiHosts returns the names and the addresses under which clients reach this node's API port.
func (m *member) apiHosts() []string {
	return []string{m.identity().Node, localnode.WithoutPort(m.advertised().API), m.d.advertiseName, m.identity().Alt}
}
