package netcheck

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/gossip"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Nodes connect to each other on several ports. An established stream survives a new firewall rule
// or an address change, and fails only at the next restart. To find such problems early, the leader
// probes the ports of the other nodes, and they probe the leader's.

const (
	probeInterval = 5 * time.Second
	// unreachableAfter is how long a port must be unreachable before it is reported. It spans more
	// than one probe.
	unreachableAfter = probeInterval + time.Second
	probeTimeout     = 2 * time.Second // timeout of a probe
	// gossipUnreachableAfter is like unreachableAfter for gossip, which finds a new node within
	// twenty seconds.
	gossipUnreachableAfter = 25 * time.Second
)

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

// ProbePorts probes ports periodically. The leader probes those of every other member, and a follower
// probes the leader's. Without a leader, a node probes the voters, because a blocked port may be the cause.
func (re *Checker) ProbePorts(ctx context.Context) {
	for re.Clock.Sleep(ctx, probeInterval) == nil {
		lead, us := re.Leader()
		var ports []lease.Port
		re.Cluster().Read(func(v machines.View) {
			for _, r := range v.Members.State().List() {
				if r.Active() && r.Name != re.Self().Node && (us || r.Name == lead.Name || lead.Name == "" && r.Roles.Voter) {
					ports = slices.Concat(ports, portsOf(v.Storage.Shared(), &r), gossipPort(&r))
				}
			}
			ports = append(ports, lockPorts(v, re.Self().Node)...)
			// Gossip on one address opens an imported second address only at its next start.
			alt := slices.DeleteFunc(altPorts(v, re.Self().Node, ports), func(p lease.Port) bool { return p.What == "gossip" })
			ports = append(ports, alt...)
		})

		var wg sync.WaitGroup
		names := make([]string, len(ports))
		for i, p := range ports {
			names[i] = portKey(p)
			wg.Go(func() {
				tctx, cancel := context.WithTimeout(ctx, probeTimeout)
				defer cancel()
				began := re.Clock.Now()
				if err := re.probe(tctx, p); err != nil && ctx.Err() == nil {
					re.ports.Fail(portKey(p), reason(err), began)
				} else {
					re.ports.Clear(portKey(p))
				}
			})
		}
		wg.Wait()
		re.ports.Retain(names)
		re.gossip.Retain(re.gossipKeys())
	}
}

// probe connects to a port as a real client would, and closes the connection before it causes work
// for the peer.
func (re *Checker) probe(ctx context.Context, p lease.Port) error {
	switch p.What {
	case "raft":
		// Without the node's name, the dialer does not try the node's other address.
		peer, c, err := re.Mux.Dial(ctx, p.Address, raftlog.ALPNProbe, "")
		if refused, ok := errors.AsType[*raftlog.RefusedError](err); ok && refused.Reason == raftlog.OtherLife {
			return nil // the port works, and status reports the different incarnations
		}
		if err != nil {
			return err
		}
		if peer.Node != p.Node {
			return errors.Join(fmt.Errorf("node %s responds at this address", peer.Node), c.Close())
		}
		return c.Close()
	case "api":
		d := tls.Dialer{Config: re.Files.ClientTLS(re.Clock.Wall, pki.Want{Role: pki.Node, Name: p.Node}, "http/1.1")}
		c, err := d.DialContext(ctx, "tcp", p.Address)
		if err != nil {
			return err
		}
		return c.Close()
	case status.KernelLocks:
		return dlmLinked(ctx, p.Address)
	}
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", p.Address)
	if err != nil {
		return err
	}
	return c.Close()
}

// reason returns a short description of err. For a network error it omits the operation and
// address, which the reader already knows.
func reason(err error) string {
	var op *net.OpError
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("no response within %v", probeTimeout)
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}

// recordGossip records which nodes respond to gossip. Memberlist already probes every node.
func (re *Checker) recordGossip(alive []gossip.Peer) {
	now := re.Clock.Now()
	for _, k := range re.gossipKeys() {
		p := portFrom(k)
		if slices.ContainsFunc(alive, func(a gossip.Peer) bool { return a.Node == p.Node }) {
			re.gossip.Clear(k)
		} else {
			re.gossip.Fail(k, "no response", now)
		}
	}
}

// gossipKeys returns the port keys of the other members' gossip ports.
func (re *Checker) gossipKeys() (out []string) {
	re.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Name != re.Files.ID.Name && r.Addresses.Gossip != "" {
				out = append(out, portKey(lease.Port{Node: r.Name, What: "gossip", Address: r.Addresses.Gossip}))
			}
		}
	})
	return out
}

// portKey returns the key of a port in Checker.ports. portFrom is its inverse.
func portKey(p lease.Port) string { return p.Node + " " + p.What + " " + p.Address }

func portFrom(key string) (p lease.Port) {
	f := strings.SplitN(key, " ", 3)
	return lease.Port{Node: f[0], What: f[1], Address: f[2]}
}

// Unreached returns the ports that this node has been unable to reach for some time.
func (re *Checker) Unreached() (out []lease.Unreached) {
	now := re.Clock.Now()
	for _, l := range slices.Concat(re.ports.List(now, unreachableAfter), re.gossip.List(now, gossipUnreachableAfter)) {
		if p := portFrom(l.Name); !slices.ContainsFunc(out, func(u lease.Unreached) bool { return u.Port == p }) {
			out = append(out, lease.Unreached{Port: p, Why: l.Why})
		}
	}
	return out
}
