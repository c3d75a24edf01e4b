package status

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// unnamedSessions reports the nodes that have a session under an initiator name other than the
// node's own. Target-level fencing revokes only the node's own name, so such a session could
// continue to write after the node was declared fenced.
func unnamedSessions(nodes []api.Node, leases map[string]lease.Seen) []api.Problem {
	at := map[string]*api.Node{}
	for i, n := range nodes {
		for _, a := range append([]string{n.Raft, n.API}, n.Portals...) {
			if ip := net.ParseIP(localnode.WithoutPort(a)); ip != nil && !ip.IsLoopback() {
				at[ip.String()] = &nodes[i]
			}
		}
	}
	names := map[string]map[string]bool{} // by node
	for _, l := range leases {
		for _, s := range l.Sessions {
			ip := net.ParseIP(localnode.WithoutPort(s.Address))
			n := at[ip.String()]
			if ip == nil || n == nil || n.State != api.NodeOnline || iscsi.NormalizeName(s.Initiator) == iscsi.NormalizeName(n.Initiator) {
				continue
			}
			if names[n.Name] == nil {
				names[n.Name] = map[string]bool{}
			}
			names[n.Name][s.Initiator] = true
		}
	}

	var out []api.Problem
	for _, n := range nodes {
		if len(names[n.Name]) == 0 {
			continue
		}
		own := n.Initiator
		if own == "" {
			own = "nobody"
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded,
			What:   "the targets could not cut " + n.Name + " off",
			Cause:  fmt.Sprintf("from it %s is logged in, and a fence cuts off %s", strings.Join(slices.Sorted(maps.Keys(names[n.Name])), ", "), own),
			Action: "write InitiatorName=" + own + " into /etc/iscsi/initiatorname.iscsi on " + n.Name + ", restart iscsid there and log in again"})
	}
	return out
}
