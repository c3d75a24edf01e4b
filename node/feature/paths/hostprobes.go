package paths

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// hostsPerRound limits the hosts that one round probes for an address.
const hostsPerRound = 4

// hostProber finds out whether this node's own link works while the holder of a floating address is
// silent. It maps each address to the position of the host that is probed next.
type hostProber map[string]int

// reaches reports whether one of the recorded hosts of an address answers. It stays with a host that does.
func (next hostProber) reaches(s *storage.State, ip string, answers func(host string) bool) bool {
	a := s.Addresses[ip]
	if a == nil {
		return false
	}
	var hosts []string
	for _, iqn := range a.Targets {
		for _, h := range s.Paths[iqn] {
			if h.From != "" {
				hosts = append(hosts, h.From)
			}
		}
	}
	slices.Sort(hosts)
	hosts = slices.Compact(hosts)
	for range min(len(hosts), hostsPerRound) {
		if answers(hosts[next[ip]%len(hosts)]) {
			return true
		}
		next[ip]++
	}
	return false
}

// probeHost reports whether a host, or the router that leads to it, answers on the link of a floating address.
func probeHost(ctx context.Context, ip, host string) bool {
	addr, addrErr := netip.ParseAddr(ip)
	neighbor, hostErr := netip.ParseAddr(host)
	if addrErr != nil || hostErr != nil {
		return false
	}
	link, err := floatingip.Link{}.Interface(addr)
	if err != nil {
		return false
	}
	routes, _ := netlink.RouteGet(neighbor.AsSlice()) // without a route, the host itself is probed
	for i := range routes {
		if router, ok := netip.AddrFromSlice(routes[i].Gw); ok {
			neighbor = router.Unmap()
		}
	}
	return errors.Is(floatingip.Link{Name: link.Attrs().Name}.Taken(ctx, neighbor), floatingip.ErrTaken)
}
