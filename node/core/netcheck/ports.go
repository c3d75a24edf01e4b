package netcheck

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// neighbors is the number of nodes to which each node sends bursts. Several are needed to tell which end of a
// path is faulty.
const neighbors = 3

// probePlan says what a node probes.
type probePlan struct {
	own   members.Addresses
	ports map[lease.Port]purpose
	// dual has the nodes with which this node shares two networks. Package multihome probes those.
	dual []members.Record
}

func (re *Checker) plan() (plan probePlan) {
	lead, _ := re.Leader()
	voters := re.Voters()
	re.Cluster().Read(func(v machines.View) { plan = planProbes(v, re.Self().Node, lead.Name, voters) })
	return plan
}

// planProbes returns the plan of the node me. The leader probes the ports of every other member, and a follower
// probes the leader's. Without a leader, a node probes the voters, because a blocked port may be the cause. The voters
// also watch each other's processes, because the leader may be the one that fails.
func planProbes(v machines.View, me, leader string, voters []string) probePlan {
	self, _ := v.Members.Get(me)
	plan, all := probePlan{own: self.Addresses, ports: map[lease.Port]purpose{}}, v.Members.State().List()
	add := func(why purpose, ports ...lease.Port) {
		for _, p := range ports {
			plan.ports[p] |= why
		}
	}
	var locks *lockspace.State // nil unless a lease may survive the loss of a network
	if slices.ContainsFunc(all, func(r members.Record) bool { return r.Addresses.Alt != "" }) {
		locks = v.Locks.State()
	}
	needed := lockPorts(v, me)
	measured := slices.DeleteFunc(slices.Clone(needed), func(p lease.Port) bool { return p.What == status.KernelLocks })
	near := neighborsOf(all, me)
	for _, r := range all {
		if r.Name == me || r.Status == members.Left {
			continue
		}
		isNeeded := r.Active() && (leader == me || r.Name == leader || leader == "" && r.Roles.Voter)
		if isNear := slices.Contains(near, r.Name); isNeeded || isNear {
			ports := append(portsOf(v.Storage.Shared(), &r), gossipPort(&r)...)
			if isNeeded {
				needed = append(needed, ports...)
			}
			if isNear {
				measured = append(measured, ports...)
			}
		}
		raft := lease.Port{Node: r.Name, What: "raft", Address: r.Addresses.Raft}
		if leader == me || slices.Contains(voters, me) && slices.Contains(voters, r.Name) {
			add(forProcess, raft)
		}
		if self.Addresses.Alt != "" && r.Addresses.Alt != "" {
			plan.dual = append(plan.dual, r)
		} else if locks != nil && status.ShareKernelLocks(locks, me, r.Name) {
			add(forNetwork, raft, lease.Port{Node: r.Name, What: "api", Address: onHost(r.Addresses.API, r.Addresses.Host(false))})
		}
	}
	add(forQuality, append(measured, altPorts(v, me, measured)...)...)
	add(forReach, needed...)
	// Gossip on one address opens an imported second address only at its next start.
	add(forReach, slices.DeleteFunc(altPorts(v, me, needed), func(p lease.Port) bool { return p.What == "gossip" })...)
	return plan
}

// neighborsOf returns the active members that follow the node me in a ring.
func neighborsOf(all []members.Record, me string) (names []string) {
	active := slices.DeleteFunc(slices.Clone(all), func(r members.Record) bool { return !r.Active() })
	own := slices.IndexFunc(active, func(r members.Record) bool { return r.Name == me })
	for i := 1; own >= 0 && i <= min(neighbors, len(active)-1); i++ {
		names = append(names, active[(own+i)%len(active)].Name)
	}
	return names
}

// portsOf returns the ports on which other nodes currently need to reach the node r. It is a pure
// function.
func portsOf(st *storage.State, r *members.Record) []lease.Port {
	a := r.Addresses
	out := []lease.Port{{Node: r.Name, What: "raft", Address: a.Raft}, {Node: r.Name, What: "api", Address: a.API}}
	// Portals are closed until the first target exists. A failed probe from that time would
	// look like a firewall as soon as they open.
	if r.Roles.Storage && len(st.Targets) > 0 {
		for _, at := range r.LoginAddresses() {
			if a, err := netip.ParseAddrPort(at); err == nil &&
				(a.Addr().IsUnspecified() || r.Takeover[a.Addr().String()] == members.TakeoverServe) {
				continue // a wildcard leads to the prober itself, and a floating address to any node that can serve
			}
			out = append(out, lease.Port{Node: r.Name, What: "iscsi", Address: at})
		}
	}
	for _, x := range st.Volumes {
		// The storage worker listens on the replica port only in these cases.
		if (x.Reaches() && r.Roles.Storage) || len(x.Config.Members()) > 1 && x.Shown(r.Name) {
			out = append(out, lease.Port{Node: r.Name, What: "replica", Address: cmp.Or(a.Replica, config.ReplicaOf(a.Raft))})
			break
		}
	}
	return slices.DeleteFunc(out, func(p lease.Port) bool { return p.Address == "" })
}

// gossipPort returns the TCP port for gossip of the node r, if it can be probed. Memberlist does not notice that this
// port is blocked as long as the node's own connections work.
func gossipPort(r *members.Record) []lease.Port {
	if r.Addresses.Gossip == "" {
		return nil
	}
	return []lease.Port{{Node: r.Name, What: "gossip", Address: r.Addresses.Gossip}}
}

// onHost returns the port of addr on another host.
func onHost(addr, host string) string {
	_, port, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(host, port)
}

// altPorts returns the ports between nodes again, on the second address of each node that shares two
// networks with the node me.
func altPorts(v machines.View, me string, ports []lease.Port) (out []lease.Port) {
	if own, _ := v.Members.Get(me); own.Addresses.Alt == "" {
		return nil
	}
	for _, p := range ports {
		r, _ := v.Members.Get(p.Node)
		if r.Addresses.Alt == "" || p.What == "iscsi" || p.What == status.KernelLocks {
			continue
		}
		if alt := onHost(p.Address, r.Addresses.Alt); alt != p.Address {
			out = append(out, lease.Port{Node: p.Node, What: p.What, Address: alt})
		}
	}
	return out
}
