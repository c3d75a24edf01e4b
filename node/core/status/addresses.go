package status

import (
	"net"
	"strconv"
)

// FloatingPortal returns the portal at a floating address. It has the TCP port of the storage nodes'
// first portals.
func FloatingPortal(p *View, ip string) string {
	port := "3260"
	for _, name := range p.Members.Storage() {
		if own := p.Members.Members[name].LoginAddresses(); len(own) > 0 {
			if _, text, _ := net.SplitHostPort(own[0]); text != "" {
				port = text
				break
			}
		}
	}
	return net.JoinHostPort(ip, port)
}

// addressesOf returns the floating addresses of a target, each with its prefix length if that is known.
func addressesOf(p *View, iqn string) (out []string) {
	for _, ip := range p.Storage.AddressesOf(iqn) {
		if bits := p.Storage.Addresses[ip].Bits; bits != 0 {
			ip += "/" + strconv.Itoa(bits)
		}
		out = append(out, ip)
	}
	return out
}

// floatingPortalsOf returns the portals at the floating addresses of a target, with their portal group
// tags. It omits a portal whose tag still depends on its holder.
func floatingPortalsOf(p *View, iqn string) []string {
	out := []string{}
	for _, ip := range p.Storage.AddressesOf(iqn) {
		if tag := p.Storage.Addresses[ip].PortOf(iqn); tag != 0 {
			out = append(out, FloatingPortal(p, ip)+","+strconv.Itoa(int(tag)))
		}
	}
	return out
}
