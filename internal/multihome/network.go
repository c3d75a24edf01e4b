// Package multihome connects nodes that share more than one network. It is the dialer and the
// listener for all connections between nodes.
//
// A Network probes every address of the ports that it has dialed. When the link of a connection
// fails while another link works, the connection moves to a new TCP socket on the other link. Both
// ends resend the bytes that may have been lost, so TLS and the protocols above it notice only a
// pause of about three probe intervals.
//
// A connection carries no additional bytes, so a peer needs this package only for a move.
// docs/formats/networks.md describes the probes and the move.
//
//	network.go   the addresses of the nodes, and the loop that probes and moves
//	dial.go      opening a connection
//	secure.go    keepalives and the TLS handshake
//	route.go     the health of the links to one port
//	probe.go     full-size probes
//	busy.go      whether a machine moves bulk data
//	conn.go      a connection whose socket can be replaced
//	move.go      replacing the socket
//	follow.go    leaving the former address of a node
//	listener.go  the listener
package multihome

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

// Hosts holds the cluster addresses of the nodes, without ports. A node's first address comes first.
type Hosts struct {
	// Own holds the addresses of this node. Unless there are two, all of Hosts is ignored.
	Own []string
	// Peers holds the addresses of the other nodes that have two, by node name.
	Peers map[string][]string
}

// Add records the addresses of a peer if it has a second address. The argument first has a port.
func (h *Hosts) Add(node, first, alt string) {
	if pair := Pair(first, alt); pair != nil {
		if h.Peers == nil {
			h.Peers = map[string][]string{}
		}
		h.Peers[node] = pair
	}
}

// Pair returns the host of first and alt, or nil if alt is empty.
func Pair(first, alt string) []string {
	host, _, err := net.SplitHostPort(first)
	if err != nil || alt == "" {
		return nil
	}
	return []string{host, alt}
}

// OnHosts returns addr, followed by the same port on each of the other hosts.
func OnHosts(addr string, hosts []string) []string {
	out := []string{addr}
	_, port, err := net.SplitHostPort(addr)
	for _, h := range hosts {
		if a := net.JoinHostPort(h, port); err == nil && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// addresses returns the addresses at which this node can reach the port addr of node.
func (h *Hosts) addresses(node, addr string) []string {
	if len(h.Own) < 2 {
		return []string{addr}
	}
	return OnHosts(addr, h.Peers[node])
}

// Config configures a Network.
type Config struct {
	// Hosts returns the current addresses. It is called for each Dial and Listen, and once a second.
	Hosts func() Hosts
	// First, if it is set, returns the first cluster address of each node, with a port. It is called once a second.
	// When a changed address accepts connections, those to the previous one are closed, so that callers dial again.
	First func() map[string]string
	// MayDial, if it is set, is called for each Dial, which fails with its error.
	MayDial func() error
	// TellsBusy, if it is set, reports whether probes may say that this machine is busy (clusterformat.BusyLinks).
	TellsBusy func() bool
	// Heartbeat is the shortest timeout that a move must not exceed. A link is probed five times in
	// that time.
	Heartbeat time.Duration
	Log       *zap.Logger
}

// Network opens and accepts the connections of one process. A nil *Network uses plain TCP.
type Network struct {
	cfg      Config
	interval time.Duration // between two probes
	ctx      context.Context
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	// redundant is set while this node has two addresses. Only then do connections retain sent bytes.
	redundant atomic.Bool
	known     atomic.Pointer[Hosts] // the last result of Config.Hosts
	tellsBusy atomic.Bool           // the last result of Config.TellsBusy
	meter     trafficMeter

	mu        sync.Mutex
	routes    map[routeKey]*route
	accepted  map[connID]*Conn
	listeners map[*listener]bool
	busyPeers map[string]time.Time // until when each node counts as busy
}

// refreshInterval is how often a Network applies changes of the nodes' addresses.
const refreshInterval = time.Second

// New returns a Network. The caller must close it after its connections and listeners.
func New(cfg Config) *Network {
	n := &Network{cfg: cfg, interval: max(cfg.Heartbeat/5, 20*time.Millisecond), routes: map[routeKey]*route{},
		accepted: map[connID]*Conn{}, listeners: map[*listener]bool{}, busyPeers: map[string]time.Time{}}
	n.meter.total = interfaceTraffic()
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.wg.Go(n.run)
	return n
}

// Close stops all probes and moves.
func (n *Network) Close() {
	if n == nil {
		return
	}
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.wg.Wait()
}

// hosts returns the current addresses, and records whether this node has two.
func (n *Network) hosts() Hosts {
	h := n.cfg.Hosts()
	n.known.Store(&h)
	n.redundant.Store(len(h.Own) > 1)
	return h
}

// isPeer reports whether from is a cluster address of another node.
func (n *Network) isPeer(from net.Addr) bool {
	ip := from.(*net.TCPAddr).IP
	for _, hosts := range n.known.Load().Peers {
		if slices.ContainsFunc(hosts, func(h string) bool { return ip.Equal(net.ParseIP(h)) }) {
			return true
		}
	}
	return false
}

func (n *Network) run() {
	var refreshed time.Time
	var first map[string]string
	timer := time.NewTimer(n.interval)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-n.ctx.Done():
			return
		}
		now := time.Now()
		if now.Sub(refreshed) >= refreshInterval {
			refreshed = now
			n.refresh(now)
			if n.cfg.First != nil {
				was := first
				first = n.cfg.First()
				n.followPeers(was, first)
			}
		}
		n.meter.busy(now) // keeps the samples short
		if !n.redundant.Load() {
			timer.Reset(refreshInterval)
			continue
		}
		n.mu.Lock()
		for _, r := range n.routes {
			r.probe(now)
		}
		n.mu.Unlock()
		timer.Reset(n.interval)
	}
}

// refresh applies the current addresses to the routes and listeners, and drops unused routes.
func (n *Network) refresh(now time.Time) {
	h := n.hosts()
	n.tellsBusy.Store(len(h.Own) > 1 && n.cfg.TellsBusy != nil && n.cfg.TellsBusy())
	n.mu.Lock()
	defer n.mu.Unlock()
	for key, r := range n.routes {
		if len(r.conns) > 0 {
			r.used = now
		}
		if now.Sub(r.used) > routeLifetime {
			r.setAddresses(nil)
			delete(n.routes, key)
			continue
		}
		r.setAddresses(h.addresses(key.node, key.addr))
	}
	for l := range n.listeners {
		l.setHosts(h.Own)
	}
}

// route returns the route to a port, and keeps it in use. The caller holds mu.
func (n *Network) route(h Hosts, node, addr string) *route {
	key := routeKey{node, addr}
	r := n.routes[key]
	if r == nil {
		r = &route{n: n, node: node, conns: map[*Conn]*link{}}
		n.routes[key] = r
	}
	r.used = time.Now()
	r.setAddresses(h.addresses(node, addr))
	return r
}

// Link is the state of the path from this node to one address of another node.
type Link struct {
	// Address includes the port.
	Address string
	// Faulty is set if several of the recent probes were lost or late while another link worked.
	Faulty bool
	// Dead is how long the link has returned no probe while another link worked.
	Dead time.Duration
}

// Links returns the state of each link to the port addr of node, or nil if there is only one link.
// The first call starts the probes, and they continue for as long as Links is called regularly.
func (n *Network) Links(node, addr string) (out []Link) {
	if n == nil {
		return nil
	}
	h := n.hosts()
	if len(h.addresses(node, addr)) < 2 {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.route(h, node, addr).links {
		out = append(out, l.state(time.Now(), n.interval))
	}
	return out
}
