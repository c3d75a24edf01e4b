package status

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// KernelLocks is the value of Port.What for the port of the kernel's lock manager, which has no
// configuration key.
const KernelLocks = "dlm"

// failedProbe is one node's report that it cannot reach a port.
type failedProbe struct {
	lease.Unreached
	from string
}

// failedProbes returns the reports about ports on which an online node is listening, sorted by reporter.
// The loss of a node is already reported.
func failedProbes(p View, nodes []api.Node) (out []failedProbe) {
	for _, from := range slices.Sorted(maps.Keys(p.Leases)) {
		for _, u := range p.Leases[from].Unreached {
			i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Name == u.Node })
			if i >= 0 && nodes[i].State == api.NodeOnline && isListening(nodes[i], u.Port) && !p.onFailedLink(from, u.Port) &&
				(u.What != "iscsi" || !hasFailedPortal(p.Leases[from])) {
				out = append(out, failedProbe{u, from})
			}
		}
	}
	if p.Stale {
		out = append(out, blockedRaftPorts(&p)...)
	}
	return out
}

// hasFailedPortal reports whether one of a node's own portals has failed. The node may then be missing its address
// on that network, so its probes of other portals prove nothing.
func hasFailedPortal(l lease.Seen) bool {
	return slices.ContainsFunc(l.Workers["storage"].Portals, func(x api.Portal) bool {
		return x.State == "failed" && x.From != "takeover"
	})
}

// blockedRaftPorts returns the Raft ports that the responding node cannot reach although the API port at the same
// address works. They may be the reason why there is no quorum.
func blockedRaftPorts(p *View) (out []failedProbe) {
	for _, u := range p.Unreached {
		down := func(o lease.Unreached) bool {
			return o.Node == u.Node && o.What == "api" && localnode.WithoutPort(o.Address) == localnode.WithoutPort(u.Address)
		}
		if u.What == "raft" && !slices.ContainsFunc(p.Unreached, down) {
			out = append(out, failedProbe{u, p.Node})
		}
	}
	return out
}

// inDoubt reports whether the probe of a portal may have failed because of the prober's own link. That
// is so if a third node cannot reach the prober's portal either.
func (f *failedProbe) inDoubt(all []failedProbe) bool {
	return f.What == "iscsi" && slices.ContainsFunc(all, func(o failedProbe) bool {
		return o.What == f.What && o.Node == f.from && o.from != f.Node
	})
}

// portProblems reports each port of an online node that other nodes cannot reach.
func portProblems(p View, nodes []api.Node) (out problems) {
	all, seen := failedProbes(p, nodes), map[lease.Port]bool{}
	for _, f := range all {
		if seen[f.Port] || f.inDoubt(all) {
			continue
		}
		seen[f.Port] = true
		code, x := api.ProblemNodePortUnreachable, api.Problem{Severity: api.HealthDegraded,
			What:  fmt.Sprintf("%s cannot reach port %s on %s", f.from, portNumber(f.Address), f.Node),
			Cause: fmt.Sprintf("%s (listen.%s): %s", f.Address, f.What, f.Why),
			Action: "open the port in the firewalls between the two nodes, or correct the address in clusterd.toml on " +
				f.Node}
		switch f.What {
		case "iscsi":
			x.Action = "check the link to the iSCSI network, " + x.Action
		case KernelLocks:
			code = api.ProblemNodeDLMUnreachable
			x.Cause = fmt.Sprintf("%s (kernel lock manager, DLM): %s", f.Address, f.Why)
			x.Action = "open the port in both directions in the firewalls between the two nodes; " +
				"otherwise shared filesystems hang"
		}
		out.add(code, f.Node, x)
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
