package control

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// advertiseIP resolves listen.advertise to an IP address. It runs once at startup, because the
// kernel's lock manager and gossip do not accept host names, and names cannot be resolved during a
// network outage. A result of "" leaves the choice to addrbook.OwnHost. That is correct on a
// host whose own name resolves to 127.0.1.1, as on Debian.
func (d *Daemon) advertiseIP(ctx context.Context,
	look func(ctx context.Context, network, host string) ([]netip.Addr, error)) string {
	name := d.cfg.Listen.Advertise
	if name == "" || net.ParseIP(name) != nil {
		return name
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	as, err := look(ctx, "ip", name)
	for _, a := range as {
		if a = a.Unmap(); !a.IsLoopback() || name == "localhost" {
			return a.String()
		}
	}
	if err == nil {
		err = fmt.Errorf("the name resolves to %v on this node, which other nodes cannot reach", as)
	}
	d.log.Warn("listen.advertise does not resolve to a usable address; advertising a local interface address instead",
		zap.String("name", name), zap.Error(err))
	return ""
}

// apiHosts returns the names and the address under which clients reach this node's API port.
func (m *member) apiHosts() []string {
	return []string{m.identity().Node, localnode.WithoutPort(m.advertised().API), m.d.advertiseName}
}
