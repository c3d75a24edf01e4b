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

// All returns the recorded portals of all members, by name.
func All(v machines.View) map[string][]ipc.NetworkPortal {
	out := map[string][]ipc.NetworkPortal{}
	for _, r := range v.Members.State().List() {
		if portals := Of(v, &r); len(portals) > 0 {
			out[r.Name] = portals
		}
	}
	return out
}

// OnSharedNetworks returns those portals of a node whose subnet contains a portal of another node. It omits an address
// that several nodes have, such as that of a container bridge.
func OnSharedNetworks(all map[string][]ipc.NetworkPortal, node string) (out []netip.AddrPort) {
	for _, own := range all[node] {
		subnet, err := netip.ParsePrefix(own.Prefix)
		if err != nil {
			continue
		}
		shared, repeated := false, false
		for name, portals := range all {
			for _, x := range portals {
				if other, err := netip.ParsePrefix(x.Prefix); err == nil && name != node {
					shared = shared || subnet.Contains(other.Addr())
					repeated = repeated || subnet.Addr() == other.Addr()
				}
			}
		}
		if shared && !repeated {
			out = append(out, netip.AddrPortFrom(subnet.Addr(), own.Port))
		}
	}
	return out
}
