package verbs

import (
	"context"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
)

// managementOrigin returns the URL of a console with this machine's management address, or "" if that makes no
// difference or the console does not listen there. origin has the node's cluster address, which is often on a storage
// network that no browser reaches.
func (a *app) managementOrigin(ctx context.Context, origin string) string {
	u, err := url.Parse(origin)
	if err != nil || a.addr != "" {
		return ""
	}
	own, err := netip.ParseAddr(u.Hostname())
	other := managementAddress(a.Env("SSH_CONNECTION"))
	if err != nil || own.IsLoopback() || !other.IsGlobalUnicast() || other == own || u.Port() == "" {
		return ""
	}
	u.Host = net.JoinHostPort(other.String(), u.Port())
	c, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return ""
	}
	_ = c.Close() // nothing was sent
	return u.String()
}

// managementAddress returns the address at which the user has logged in with ssh, or else the first IPv4 address of
// the interface with the default route. sshConnection is the value of $SSH_CONNECTION.
func managementAddress(sshConnection string) netip.Addr {
	if fields := strings.Fields(sshConnection); len(fields) == 4 { // client address and port, server address and port
		ip, _ := netip.ParseAddr(fields[2])
		return ip.Unmap()
	}
	routes, _ := netlink.RouteList(nil, netlink.FAMILY_V4) // the second address is only a convenience
	for _, r := range routes {
		if r.Dst != nil && !r.Dst.IP.IsUnspecified() {
			continue
		}
		link, err := netlink.LinkByIndex(r.LinkIndex)
		if err != nil {
			continue
		}
		if addresses, _ := netlink.AddrList(link, netlink.FAMILY_V4); len(addresses) > 0 {
			ip, _ := netip.AddrFromSlice(addresses[0].IP)
			return ip.Unmap()
		}
	}
	return netip.Addr{}
}
