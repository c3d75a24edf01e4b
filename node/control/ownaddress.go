package control

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
)

// A node's address comes from its configuration, or else init, join or a restore chooses it. The identity
// stores the choice.

// fixedHost returns the host of a listen address, or "" if the address is a wildcard.
func fixedHost(listen string) string {
	if host := localnode.WithoutPort(listen); !net.ParseIP(host).IsUnspecified() {
		return host
	}
	return ""
}

// configuredHost returns the address that the configuration gives to all wildcard listeners, or "".
func (d *Daemon) configuredHost() string {
	return fixedHost(net.JoinHostPort(cmp.Or(d.cfg.Listen.Advertise, fixedHost(d.cfg.Listen.API)), "0"))
}

// configuredRaftHost returns the address that the configuration gives to the Raft port, or "".
func (d *Daemon) configuredRaftHost() string {
	return cmp.Or(fixedHost(d.cfg.Listen.Raft), d.configuredHost())
}

// ownHost returns this node's address. If present is false, the machine does not have that address now.
func (d *Daemon) ownHost(id identity.Identity) (host string, present bool) {
	if host := d.configuredHost(); host != "" {
		return host, true // a router may translate the address
	}
	locals, err := addrbook.ReadLocals()
	if err != nil {
		return cmp.Or(id.Host, "127.0.0.1"), true
	}
	return locals.Own(&id, d.alt(id))
}

// changeAddressHint returns the steps that give this node another address.
func (d *Daemon) changeAddressHint() string {
	return "set listen.advertise in " + d.cfgPath + " and restart clusterd"
}

// firstHost returns the address of the node that creates a cluster. wanted is api.Init.Address.
func (d *Daemon) firstHost(cluster, wanted string) (host, warning string, err error) {
	locals, err := addrbook.ReadLocals()
	if err != nil {
		return "", "", err
	}
	return d.selectHost(locals, cluster, wanted)
}

// selectHost is firstHost for a machine with the addresses locals.
func (d *Daemon) selectHost(locals addrbook.Locals, cluster, wanted string) (host, warning string, err error) {
	usable, configured := locals.Usable(d.cfg.Listen.AdvertiseAlt), d.configuredRaftHost()
	if wanted == "" {
		host, _ = locals.Own(&identity.Identity{}, d.cfg.Listen.AdvertiseAlt)
		if configured == "" && len(usable) > 1 {
			warning = fmt.Sprintf("this machine has several addresses (%s), and the cluster will replicate over the network "+
				"of %s; to choose another network, run clusteradm leave --force, and then %s", usable, host,
				advice.Run("init %s --address ADDRESS", cluster))
		}
		return host, warning, nil
	}

	again := advice.Run("init %s --address ADDRESS", cluster)
	network, err := parseNetwork(wanted)
	if err != nil {
		return "", "", api.Errorf(api.CodeUsage, again, "invalid address %q: must be an IP address of this machine, "+
			"or its network in the form 192.0.2.0/24; the usable addresses are: %s", wanted, usable)
	}
	if configured != "" {
		if ip, _ := netip.ParseAddr(configured); !network.Contains(ip) {
			return "", "", api.Errorf(api.CodeUsage, "omit --address, or change [listen] in "+d.cfgPath+" and restart clusterd",
				"cannot use address %s: the configuration file sets this node's address to %s", wanted, configured)
		}
		return configured, "", nil
	}
	switch matches := usable.In(network); {
	case matches.Has(network.Addr().String()):
		return network.Addr().String(), "", nil
	case len(matches) == 1:
		return matches[0].Host(), "", nil
	case len(matches) > 1:
		return "", "", api.Errorf(api.CodeUsage, again, "this machine has several addresses in %s: %s", wanted, matches)
	}
	return "", "", api.Errorf(api.CodeUsage, again,
		"cannot use address %s: must be one of the usable addresses of this machine, which are: %s", wanted, usable)
}

// refuseForeignAddress returns an error if the first node would advertise an address that neither belongs to the
// machine nor leads to it through a router. Such a node would never receive a lease from itself.
func (d *Daemon) refuseForeignAddress(ctx context.Context, host string) error {
	raft := d.advertised(identity.Identity{Host: host}).Raft
	if d.cfg.Listen.AdvertiseAlt != "" || !freebind.Missing(ctx, raft) {
		return nil
	}
	listeners, err := d.openClusterPorts() // opening the member reports a port that is in use
	if probeErr := join.ProbeSelf(ctx, raft, listeners); err == nil && probeErr != nil {
		return api.Errorf(api.CodeRefused, "add the address, or correct "+d.cfgPath+" and run systemctl restart clusterd",
			"cannot use address %s (listen.advertise): this machine does not have it, and connections to it do not reach this machine: %v",
			localnode.WithoutPort(raft), probeErr)
	}
	return nil
}

// parseNetwork parses a network, or an IP address as the network that contains only that address.
func parseNetwork(s string) (netip.Prefix, error) {
	s = strings.TrimSpace(s)
	if ip, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return ip.Unmap().Prefix(ip.Unmap().BitLen())
	}
	return netip.ParsePrefix(s)
}

// nearHost returns the address of a node that joins a cluster whose members have the addresses
// hosts. It returns a warning if the machine has no address in their subnets.
func (d *Daemon) nearHost(locals addrbook.Locals, hosts []string) (host, warning string) {
	alt := d.cfg.Listen.AdvertiseAlt
	if host := cmp.Or(d.configuredHost(), locals.Near(hosts, alt)); host != "" {
		return host, ""
	}
	if host = locals.Toward(hosts, alt); host == "" {
		host, _ = locals.Own(&identity.Identity{}, alt)
	}
	usable := locals.Usable(alt)
	alwaysRouted := len(usable) == 1 && usable[0].Prefix.IsSingleIP() // as in some clouds
	if len(usable) > 0 && !alwaysRouted && d.configuredRaftHost() == "" {
		warning = fmt.Sprintf("none of this machine's addresses (%s) is known to be on the cluster's network, so the node "+
			"uses %s and reaches the cluster through a router; to choose another address, %s", usable, host, d.changeAddressHint())
	}
	return host, warning
}

// restoredHost returns the address of a restored node that had the address was. It returns a warning if the
// machine is not on that network, as at another site.
func (d *Daemon) restoredHost(locals addrbook.Locals, was string) (host, warning string) {
	alt := d.cfg.Listen.AdvertiseAlt
	host, present := locals.Own(&identity.Identity{Host: was}, alt)
	if usable := locals.Usable(alt); !present && len(usable) > 0 && d.configuredHost() == "" {
		host = usable[0].Host()
		warning = fmt.Sprintf("this machine is not on the network of the node's former address %s, so the node uses %s; "+
			"to choose another address, %s", was, host, d.changeAddressHint())
	}
	return host, warning
}

// checkAddress returns an error while the machine does not have this node's address. The node then opens no
// connections to other nodes, as if its cable were unplugged, although a route over another network may exist.
func (m *member) checkAddress() error {
	if host, present := m.d.ownHost(m.identity()); !present {
		return api.Errorf(api.CodeRefused, "restore the address on "+m.d.cfg.Name+"; to move that node to another network, "+
			m.d.changeAddressHint(), "node %s does not have its address %s", m.d.cfg.Name, host)
	}
	return nil
}

// addressProblems returns the problem that checkAddress detects, if there is one.
func (m *member) addressProblems() []api.Problem {
	err := m.checkAddress()
	if err == nil {
		return nil
	}
	e := api.AsError(err)
	return []api.Problem{{Severity: api.HealthNoQuorum, Code: api.ProblemNodeAddressMissing, Kind: "node", Name: m.d.cfg.Name,
		What: e.Message, Action: e.Next,
		Cause: "no interface has an address in that subnet, and a node never moves to another network automatically"}}
}

// followAddress reopens the member when this node's address has changed, because Raft and gossip announce the
// address with which they were started.
func (m *member) followAddress(ctx context.Context) {
	if m.d.configuredHost() != "" {
		return
	}
	for was := true; ctx.Err() == nil; _ = m.d.clock.Sleep(ctx, time.Second) {
		id := m.identity()
		host, present := m.d.ownHost(id)
		switch {
		case present && m.mayReopenAt(m.d.advertised(id).Raft):
			m.log.Info("node address changed", zap.String("address", host), zap.String("was", m.raftAddress))
			m.requestReopen()
			return
		case was && !present:
			m.log.Warn("node address missing; waiting for it", zap.String("address", host))
		case present && !was:
			m.log.Info("node address is back", zap.String("address", host))
		}
		was = present
	}
}

// mayReopenAt reports whether address is a new Raft address with which the member may be reopened. A member that
// has held a lease waits until the leader has recorded the address, because a reopened clone of a running machine
// would no longer know that it may be a clone.
func (m *member) mayReopenAt(address string) bool {
	id := m.identity()
	rec, _ := m.base.Record(id.Node)
	return address != m.raftAddress && (rec.Addresses.Raft == address || !m.hasHeldLease() || len(id.Peers) == 0)
}

// recordAddress enters the node's present address in id, with its subnet and its interface. It reports whether
// that was a change.
func (d *Daemon) recordAddress(id *identity.Identity) bool {
	was := id.Host
	id.Host = localnode.WithoutPort(d.advertised(*id).API)
	locals, _ := addrbook.ReadLocals() // the next change of the cluster state repeats the search
	return locals.Learn(id) || id.Host != was
}
