package reach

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
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/status"
)

// Nodes reach each other at several ports. A stream that is open goes on behind a firewall
// or under an address that has changed, and breaks with the next restart. So the leader
// tries the ports of the others, and they try its own, before somebody needs them.

const (
	portsEvery = 5 * time.Second
	// portsLast is how long a port must be out of reach before anybody is told: for more
	// than one try.
	portsLast = portsEvery + time.Second
	portsWait = 2 * time.Second // for an answer
	// gossipLast is the same for gossip, which meets a new node within twenty seconds.
	gossipLast = 25 * time.Second
)

// portsOf are the ports at which others need a node now. Pure.
func portsOf(st *storage.State, r *members.Record) []lease.Port {
	a := r.Addresses
	out := []lease.Port{{Node: r.Name, What: "raft", Address: a.Raft}, {Node: r.Name, What: "api", Address: a.API}}
	// Portals are closed until the first target exists. A failed probe from that time would
	// look like a firewall as soon as they open.
	if r.Roles.Storage && len(st.Targets) > 0 {
		for _, at := range r.LoginAddresses() {
			if a, err := netip.ParseAddrPort(at); err == nil && r.Takeover[a.Addr().String()] == members.TakeoverServe {
				continue // it is on whichever node can serve
			}
			out = append(out, lease.Port{Node: r.Name, What: "iscsi", Address: at})
		}
	}
	for _, x := range st.Volumes {
		if (x.Reaches() && r.Roles.Storage) || len(x.Config.Members()) > 1 && x.Shown(r.Name) { // its worker listens
			out = append(out, lease.Port{Node: r.Name, What: "replica", Address: cmp.Or(a.Replica, config.ReplicaOf(a.Raft))})
			break
		}
	}
	return slices.DeleteFunc(out, func(p lease.Port) bool { return p.Address == "" })
}

// TryPorts tries, as the leader, the ports of every other member, and otherwise the
// leader's.
func (re *Reach) TryPorts(ctx context.Context) {
	for re.Clock.Sleep(ctx, portsEvery) == nil {
		lead, us := re.Leader()
		var ports []lease.Port
		re.Cluster().Read(func(v machines.View) {
			for _, r := range v.Members.State().List() {
				if r.Active() && r.Name != re.Self().Node && (us || r.Name == lead.Name) {
					ports = append(ports, portsOf(v.Storage.Shared(), &r)...)
				}
			}
			ports = append(ports, lockPorts(v, re.Self().Node)...)
		})

		var wg sync.WaitGroup
		names := make([]string, len(ports))
		for i, p := range ports {
			names[i] = portKey(p)
			wg.Go(func() {
				tctx, cancel := context.WithTimeout(ctx, portsWait)
				defer cancel()
				began := re.Clock.Now()
				if err := re.try(tctx, p); err != nil && ctx.Err() == nil {
					re.ports.Bad(portKey(p), reason(err), began)
				} else {
					re.ports.Good(portKey(p))
				}
			})
		}
		wg.Wait()
		re.ports.Only(append(names, re.gossipKeys()...))
	}
}

// try opens a connection as one who needs the port would, and ends it before it costs the
// other end anything.
func (re *Reach) try(ctx context.Context, p lease.Port) error {
	switch p.What {
	case "raft":
		_, c, err := re.Mux.Dial(ctx, p.Address, raftlog.ALPNProbe, p.Node)
		if err != nil {
			return err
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

// reason is an error without what the reader knows: the innermost of the network's.
func reason(err error) string {
	var op *net.OpError
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("no answer within %v", portsWait)
	case errors.As(err, &op):
		return op.Err.Error()
	}
	return err.Error()
}

// heardGossip notes who answers to gossip. Memberlist tries everybody by itself.
func (re *Reach) heardGossip(alive []gossip.Peer) {
	now := re.Clock.Now()
	for _, k := range re.gossipKeys() {
		p := portFrom(k)
		if slices.ContainsFunc(alive, func(a gossip.Peer) bool { return a.Node == p.Node }) {
			re.ports.Good(k)
		} else {
			re.ports.Bad(k, "no answer", now)
		}
	}
}

// gossipKeys are the gossip ports of the others.
func (re *Reach) gossipKeys() (out []string) {
	re.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Name != re.Files.ID.Name && r.Addresses.Gossip != "" {
				out = append(out, portKey(lease.Port{Node: r.Name, What: "gossip", Address: r.Addresses.Gossip}))
			}
		}
	})
	return out
}

// portKey and portFrom give a port a name among spells.
func portKey(p lease.Port) string { return p.Node + " " + p.What + " " + p.Address }

func portFrom(key string) (p lease.Port) {
	f := strings.SplitN(key, " ", 3)
	return lease.Port{Node: f[0], What: f[1], Address: f[2]}
}

// Unreached lists the ports that this node has not reached for a while.
func (re *Reach) Unreached() (out []lease.Unreached) {
	for _, l := range re.ports.List(re.Clock.Now(), portsLast) {
		if p := portFrom(l.Name); p.What != "gossip" || l.For >= gossipLast {
			out = append(out, lease.Unreached{Port: p, Why: l.Why})
		}
	}
	return out
}
