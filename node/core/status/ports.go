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
func portProblems(p View, nodes []api.Node) (out problems) {
	type report struct{ from, why string }
	seen := map[lease.Port]report{}
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		for _, u := range p.Leases[node].Unreached {
			if _, ok := seen[u.Port]; !ok {
				seen[u.Port] = report{node, u.Why}
			}
		}
	}

	for _, n := range nodes {
		if n.State != api.NodeOnline {
			continue // the loss of the node is already reported
		}
		for at, s := range seen {
			if at.Node != n.Name || !isListening(n, at) {
				continue
			}
			code, x := api.ProblemNodePortUnreachable, api.Problem{Severity: api.HealthDegraded,
				What:  fmt.Sprintf("%s cannot reach port %s on %s", s.from, portNumber(at.Address), n.Name),
				Cause: fmt.Sprintf("%s (listen.%s): %s", at.Address, at.What, s.why),
				Action: "open the port in the firewalls between the two nodes, or correct the address in clusterd.toml on " +
					n.Name}
			if at.What == KernelLocks {
				code = api.ProblemNodeDLMUnreachable
				x.Cause = fmt.Sprintf("%s (kernel lock manager, DLM): %s", at.Address, s.why)
				x.Action = "open the port in both directions in the firewalls between the two nodes; " +
					"otherwise shared filesystems hang"
			}
			out.add(code, n.Name, x)
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.What, b.What) })
	return out
}

// isListening reports whether a node claims to be listening on a port. A portal is closed while
// there is no target. It can also have failed, which is reported as a separate problem.
func isListening(n api.Node, at lease.Port) bool {
	return at.What != "iscsi" || slices.ContainsFunc(n.Workers["storage"].Portals, func(x api.Portal) bool {
		return x.State == "open" && listensOn(x.Address, at.Address)
	})
}

// listensOn reports whether a listener accepts connections to an advertised address. The listener may
// have a wildcard address, and the advertised address may be a host name.
func listensOn(listener, advertised string) bool {
	host, _, _ := net.SplitHostPort(listener)
	name, _, _ := net.SplitHostPort(advertised)
	own, want := net.ParseIP(host), net.ParseIP(name)
	return portNumber(listener) == portNumber(advertised) && (own == nil || own.IsUnspecified() || want == nil || own.Equal(want))
}

func portNumber(addr string) string {
	_, p, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return p
}
