package status

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// KernelLocks is the value of Port.What for the port of the kernel's lock manager, which has no
// configuration key.
const KernelLocks = "dlm"

// portProblems reports each port of an online node that other nodes cannot reach.
func portProblems(p View, nodes []api.Node) (out []api.Problem) {
	type said struct{ who, why string }
	seen := map[lease.Port]said{}
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		for _, u := range p.Leases[node].Unreached {
			if _, ok := seen[u.Port]; !ok {
				seen[u.Port] = said{node, u.Why}
			}
		}
	}

	for _, n := range nodes {
		if n.State != api.NodeOnline {
			continue // the loss of the node is already reported
		}
		for at, s := range seen {
			if at.Node != n.Name || !opened(n, at) {
				continue
			}
			p := api.Problem{Severity: api.HealthDegraded,
				What:   fmt.Sprintf("%s cannot reach port %s of %s", s.who, portNumber(at.Address), n.Name),
				Cause:  fmt.Sprintf("%s (listen.%s): %s", at.Address, at.What, s.why),
				Action: "open it in the firewalls between them, or correct the address in clusterd.toml of " + n.Name}
			if at.What == KernelLocks {
				p.Cause = fmt.Sprintf("%s (the kernel's lock manager): %s", at.Address, s.why)
				p.Action = "open it in the firewalls between them, both ways: shared filesystems hang without it"
			}
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.What, b.What) })
	return out
}

// opened reports whether a node claims to be listening on a port. A portal is closed while there is
// no target. It can also have failed, which is reported as a separate problem.
func opened(n api.Node, at lease.Port) bool {
	return at.What != "iscsi" || slices.ContainsFunc(n.Workers["storage"].Portals, func(x api.Portal) bool {
		return x.Address == at.Address && x.State == "open"
	})
}

func portNumber(addr string) string {
	_, p, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return p
}
