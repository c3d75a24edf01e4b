// Package wildcard reads the addresses at which the wildcard portals of the nodes accept logins. The feature
// "listeners" records them in the cluster state.
package wildcard

import (
	"encoding/json"
	"net/netip"
	"strconv"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// KeyPrefix precedes the index of a member in the key of the setting with its ipc.NetworkPortals.
const KeyPrefix = "node.portals."

// Key returns the key of the setting with the portals of a member.
func Key(r *members.Record) string { return KeyPrefix + strconv.Itoa(r.Index) }

// Of returns the recorded portals of a member.
func Of(v machines.View, r *members.Record) (out []ipc.NetworkPortal) {
	if s, ok := v.Settings.Get(Key(r)); !ok || json.Unmarshal([]byte(s.Value), &out) != nil {
		return nil
	}
	return out
}

// OnSecondNetwork returns the portals of a member at its address on the cluster's second network. Its other portals
// may be on a network that must not carry storage traffic, such as the management network.
func OnSecondNetwork(v machines.View, r *members.Record) []netip.AddrPort {
	return at(Of(v, r), r.Addresses.Alt)
}

func at(portals []ipc.NetworkPortal, address string) (out []netip.AddrPort) {
	want, _ := netip.ParseAddr(address) // no portal has the zero value
	for _, x := range portals {
		if p, err := netip.ParsePrefix(x.Prefix); err == nil && p.Addr() == want {
			out = append(out, netip.AddrPortFrom(want, x.Port))
		}
	}
	return out
}
