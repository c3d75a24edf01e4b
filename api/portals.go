package api

import (
	"net/netip"
	"strings"
)

// PathPortals is the path of the portals of all nodes.
const PathPortals = "/v1/portals"

// These are the routes for portals.
var (
	RouteListPortals       = declare[None, List[Portal]]("GET", PathPortals, ForReaders, watched, "")
	RouteAddPortal         = declare[PortalAdd, Portal]("POST", PathPortals, ForOperators, routine, "")
	RouteSetPortalTakeover = declare[OfPortal[PortalTakeover], Done]("POST", PathPortals+"/{node}/{address}/takeover", ForOperators,
		routine, "")
	RouteRemovePortal = declare[OfPortal[None], Done]("DELETE", PathPortals+"/{node}/{address}", ForOperators, destructive,
		`node "-" is the node that receives the request`)
)

// Portal is an address at which a node accepts iSCSI logins.
type Portal struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"` // ADDRESS:PORT, IPv6 in brackets
	// From is "file" (listen.iscsi of the node), "cluster" (PortalAdd) or "target" (a floating address
	// of a target, for which Node is the current holder, or empty).
	From string `json:"from" yaml:"from"`
	// State is open, closed (there is no target to serve), failed, opening (the node has not
	// applied the configuration yet) or unknown (the node is not reporting).
	State string `json:"state" yaml:"state"`
	Error string `json:"error,omitempty" yaml:"error,omitempty"` // why it failed
	// Takeover is the takeover mode that applies when the node cannot serve: rst, serve, or empty
	// for none (see PortalTakeover). Holder is the node that has taken over the address.
	Takeover string `json:"takeover,omitempty" yaml:"takeover,omitempty"`
	Holder   string `json:"holder,omitempty" yaml:"holder,omitempty"`
	// Targets lists the IQNs of the targets that are bound to a floating address, separated by commas.
	Targets string `json:"targets,omitempty" yaml:"targets,omitempty"`
}

// PortalTakeover sets what happens to a portal address when its node is lost. In mode rst, another
// node takes the address temporarily and resets connections, so that multipath initiators detect
// the failure immediately. In mode serve, the address is a floating IP that follows the node that
// serves the volumes. In mode none, the address is not taken over.
type PortalTakeover struct {
	Mode string `json:"mode" audit:"show"`
}

// PortalAdd adds a portal to a node.
type PortalAdd struct {
	Node    string `json:"node,omitempty" audit:"show"` // empty: the receiving node
	Address string `json:"address" audit:"address"`     // ADDRESS[:PORT]; 3260 without PORT
}

// PortalAddress adds the default iSCSI port (RFC 7143 14.2) to an IP address that has no port. It
// returns any other string unchanged.
func PortalAddress(s string) string {
	if ip, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(ip, 3260).String()
	}
	if in, ok := strings.CutPrefix(s, "["); ok {
		if ip, err := netip.ParseAddr(strings.TrimSuffix(in, "]")); err == nil && strings.HasSuffix(s, "]") {
			return netip.AddrPortFrom(ip, 3260).String()
		}
	}
	return s
}
