package multihome

import (
	"context"
	"maps"
	"net"
	"slices"
	"time"
)

// successorTimeout limits one attempt to connect to the new address of a node.
const successorTimeout = 2 * time.Second

// followPeers ends the dialed connections to an address that their node no longer has. That address may still
// work, and would then keep the traffic on the network that the node has left. was and now are results of
// Config.First.
func (n *Network) followPeers(was, now map[string]string) {
	hostOf := func(addr string) string {
		host, _, _ := net.SplitHostPort(addr) // "" for an unknown node
		return host
	}
	owners := map[string]int{} // a mistyped address may be that of another node, which would accept the probe
	for _, addr := range now {
		owners[hostOf(addr)]++
	}
	peers := n.known.Load().Peers
	n.mu.Lock()
	defer n.mu.Unlock()
	for key, r := range n.routes {
		dialed, port, _ := net.SplitHostPort(key.addr)
		switch next := hostOf(now[key.node]); {
		case next == "" || next == dialed || slices.Contains(peers[key.node], dialed):
			r.successor = ""
		case r.successor != "" || dialed == hostOf(was[key.node]):
			r.successor = net.JoinHostPort(next, port)
		}
		if addr := r.successor; addr != "" && owners[hostOf(addr)] == 1 && len(r.conns) > 0 && !r.testing && n.ctx.Err() == nil {
			r.testing = true
			n.wg.Go(func() { r.leaveFor(addr) })
		}
	}
}

// leaveFor closes the connections of r if addr accepts a connection. A mistyped or filtered address must not cost
// a node the connections that still work.
func (r *route) leaveFor(addr string) {
	ctx, cancel := context.WithTimeout(r.n.ctx, successorTimeout)
	defer cancel()
	probe, err := dialTCP(ctx, addr)
	if err == nil {
		_ = probe.Close() // nothing was sent
	}
	var outdated []*Conn
	r.n.mu.Lock()
	r.testing = false
	if err == nil && r.successor == addr {
		r.successor, outdated = "", slices.Collect(maps.Keys(r.conns))
	}
	r.n.mu.Unlock()
	for _, c := range outdated {
		_ = c.Close() // its user receives an error
	}
}
