package status

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// FencesPrograms returns the set of nodes whose fence must also cover the initiators outside their kernel. Such a
// node runs a service that may start any program, or has a program that relies on a cluster lock or a claim. Elsewhere,
// those initiators are guests, which must be able to log in from another node after a fence (SAFETY §3.25).
func FencesPrograms(v machines.View) map[string]bool {
	nodes, locks := map[string]bool{}, v.Locks.State()
	for _, x := range v.Services.State().Services {
		if x.Owner != nil && !resource.Contained(&x.Spec) {
			nodes[x.Owner.Node] = true
		}
	}
	for name, space := range locks.Spaces {
		if IsSpaceOfPrograms(name) {
			for _, node := range space.Members() {
				nodes[node] = true
			}
		}
	}
	for _, c := range locks.Claims {
		nodes[c.Node] = nodes[c.Node] || c.Kind == lockspace.Tool
	}
	return nodes
}

// IsSpaceOfPrograms reports whether a lockspace serves programs, and neither the kernel nor LVM.
func IsSpaceOfPrograms(name string) bool {
	own, isOwn := lockspace.OwnName(name)
	return isOwn && !strings.HasPrefix(own, lockd.Space(""))
}

// UnknownInitiators returns, by node, the initiator names of the sessions from the node's addresses
// that are neither the node's own name nor one that it has reported.
func UnknownInitiators(nodes []api.Node, all *members.State, leases map[string]lease.Seen) map[string]map[string]bool {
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
			if ip == nil || n == nil || n.State != api.NodeOnline ||
				iscsi.NormalizeName(s.Initiator) == iscsi.NormalizeName(n.Initiator) {
				continue
			}
			if r := all.Members[n.Name]; r != nil && slices.Contains(r.OtherInitiators, iscsi.NormalizeName(s.Initiator)) {
				continue
			}
			if names[n.Name] == nil {
				names[n.Name] = map[string]bool{}
			}
			names[n.Name][s.Initiator] = true
		}
	}
	return names
}

// unknownInitiatorProblems reports the nodes that have a session which target-level fencing would not close,
// although it must. fencesPrograms is the result of FencesPrograms.
func unknownInitiatorProblems(nodes []api.Node, all *members.State, leases map[string]lease.Seen,
	fencesPrograms map[string]bool) (out problems) {
	names := UnknownInitiators(nodes, all, leases)
	for _, n := range nodes {
		if len(names[n.Name]) == 0 || !fencesPrograms[n.Name] {
			continue
		}
		blocks := "fencing blocks only " + n.Initiator
		if n.Initiator == "" {
			blocks = "the cluster has no initiator name on record for the node"
		}
		out.add(api.ProblemNodeUnknownInitiator, n.Name, api.Problem{Severity: api.HealthDegraded,
			What: "target-level fencing would not block all iSCSI sessions of node " + n.Name,
			Cause: fmt.Sprintf("%s is logged in as %s, but %s",
				n.Name, strings.Join(slices.Sorted(maps.Keys(names[n.Name])), ", "), blocks),
			Action: "set InitiatorName=" + cmp.Or(n.Initiator, "IQN") + " in /etc/iscsi/initiatorname.iscsi on " + n.Name +
				", restart iscsid and log in again; give a program with its own initiator, such as QEMU, the same name"})
	}
	return out
}

// sharedInitiatorProblems reports the nodes that use an initiator name together with another machine.
func sharedInitiatorProblems(all *members.State) (out problems) {
	for _, r := range all.List() {
		var shared []string
		for _, name := range r.OtherInitiators {
			if other := all.SharedWith(&r, name); other != "" && r.Active() {
				shared = append(shared, name+", which "+other+" also uses")
			}
		}
		if len(shared) == 0 {
			continue
		}
		out.add(api.ProblemNodeUnknownInitiator, r.Name, api.Problem{Severity: api.HealthDegraded,
			What: "if node " + r.Name + " fails, its fence will need a fence device or manual confirmation",
			Cause: r.Name + " has the initiator name " + strings.Join(shared, ", and ") +
				"; target-level fencing cannot revoke a name for only one machine",
			Action: "on one of the machines, unmount the LUNs and log out, set a new name from iscsi-iname in " +
				"/etc/iscsi/initiatorname.iscsi or the iface record, restart iscsid and log in again"})
	}
	return out
}
