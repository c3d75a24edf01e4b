package control

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
)

// joiner sends the requests of a node that is not a member yet.
type joiner struct {
	d       *Daemon
	token   pki.Token
	address string // the API address of a member, as the user gave it
	client  *api.Client
	// ca and server are the certificates of the cluster and of that member, once it has responded.
	ca, server atomic.Pointer[x509.Certificate]
}

// newJoiner returns a joiner whose client the caller must close.
func (d *Daemon) newJoiner(token pki.Token, address string) *joiner {
	j := &joiner{d: d, token: token, address: address}
	conf := token.JoinTLS(d.clock.Wall, j.ca.Store)
	verify := conf.VerifyConnection
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs)
		if err == nil {
			j.server.Store(cs.PeerCertificates[0])
		}
		return err
	}
	j.client = api.DialTLS(address, conf)
	return j
}

// callMember sends a request to the member, and repeats it while the cluster is busy or has no leader.
func callMember[Q, R any](ctx context.Context, j *joiner, route api.Endpoint[Q, R], q Q) (R, error) {
	for broken := 0; ; {
		response, err := api.Call(ctx, j.client, route, q)
		if err == nil {
			return response, nil
		}
		again := join.Retryable(err)
		if j.ca.Load() != nil && api.AsError(err).Code == api.CodeUnreachable { // a member was reached, but is overloaded
			broken++
			again = broken < 5
		}
		if !again || j.d.clock.Sleep(ctx, 300*time.Millisecond) != nil {
			return response, err
		}
	}
}

// chooseAddress chooses this node's address, enters it in req, and tests the connections in both directions. It
// changes nothing on either side.
func (j *joiner) chooseAddress(ctx context.Context, req *join.Request) (host, warning string, err error) {
	locals, err := addrbook.ReadLocals()
	if err != nil {
		return "", "", err
	}
	cluster, err := callMember(ctx, j, join.RouteCheck, join.Check{Join: *req})
	canProbe := err == nil
	switch {
	case canProbe:
		err = j.reachLeader(ctx, locals, cluster.Leader)
	case j.server.Load() != nil && !join.Retryable(err) && api.AsError(err).Code != api.CodeUnreachable:
		// The cluster's format has no check, or the cluster refuses this node and will also refuse the join.
		// The member's certificate shows which network the cluster uses.
		for _, ip := range j.server.Load().IPAddresses {
			cluster.Hosts = append(cluster.Hosts, ip.String())
		}
		err = j.reachMember(ctx, locals, cluster.Hosts)
	}
	if err != nil {
		return "", "", err
	}

	host, warning = j.d.nearHost(locals, cluster.Hosts)
	req.Node = j.d.newNode(identity.Identity{Host: host})
	listeners, err := j.d.openClusterPorts()
	stop := join.AnswerProbes(req, listeners)
	defer stop()
	if err != nil || !canProbe {
		return host, warning, err
	}
	probed, err := callMember(ctx, j, join.RouteCheck, join.Check{Join: *req, Probe: true, Alt: j.d.cfg.Listen.AdvertiseAlt})
	if err != nil {
		return "", "", err
	}
	if probed.Unreached != "" {
		return "", "", api.Errorf(api.CodeUnreachable, "open the cluster's ports in the firewalls, or to use another address, "+
			j.d.changeAddressHint()+sameToken, "join: node %s cannot reach this node at %s", probed.Leader.Name, probed.Unreached)
	}
	return host, warning, nil
}

// sameToken ends the advice after a failed test of an address.
const sameToken = "; then join again with the same token"

// reachLeader returns an error unless this node reaches the leader at its advertised address.
func (j *joiner) reachLeader(ctx context.Context, locals addrbook.Locals, leader localnode.Peer) error {
	if j.d.cfg.Listen.AdvertiseAlt == "" {
		leader.Alt = ""
	}
	onBoth := func(port string) []string { return multihome.OnHosts(port, multihome.Pair(port, leader.Alt)) }
	if err := j.reachAPI(ctx, onBoth(leader.API)); err != nil {
		return unreachableMember(locals, leader.Name, leader.API, err)
	}
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTime)
	defer cancel()
	c, err := multihome.Connect(ctx, onBoth(leader.Raft)...) // the port would log a handshake without a certificate
	if err != nil {
		return unreachableMember(locals, leader.Name, leader.Raft, err)
	}
	_ = c.Close()
	return nil
}

// reachMember returns an error unless this node reaches the member at one of its advertised addresses hosts.
func (j *joiner) reachMember(ctx context.Context, locals addrbook.Locals, hosts []string) error {
	var addrs []string
	for _, like := range []string{j.address, j.d.cfg.Listen.API} { // the given port may be a forwarded one
		_, port, _ := net.SplitHostPort(like)
		for _, h := range hosts {
			addrs = append(addrs, net.JoinHostPort(h, port))
		}
	}
	if len(addrs) == 0 || slices.Contains(addrs, j.address) {
		return nil
	}
	if err := j.reachAPI(ctx, slices.Compact(addrs)); err != nil {
		id, _ := pki.IdentityOf(j.server.Load()) // the handshake has verified it
		return unreachableMember(locals, id.Name, addrs[0], err)
	}
	return nil
}

// reachAPI returns an error unless the API of a node of the cluster responds at one of addrs.
func (j *joiner) reachAPI(ctx context.Context, addrs []string) error {
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTime)
	defer cancel()
	c, err := multihome.ConnectTLS(ctx, j.token.JoinTLS(j.d.clock.Wall, nil), addrs...)
	if err == nil {
		_ = c.Close()
	}
	return err
}

// unreachableMember returns the error for a member that this node does not reach at its advertised address.
func unreachableMember(locals addrbook.Locals, node, address string, err error) error {
	correct := "set listen.advertise in clusterd.toml on " + node + " to its address on a network that all nodes share, " +
		"and restart clusterd there" + sameToken
	if host := localnode.WithoutPort(address); locals.Has(host) {
		return api.Errorf(api.CodeUnreachable, correct, "join: node %s uses the address %s, which this machine also has", node, host)
	}
	return api.Errorf(api.CodeUnreachable, "connect this machine to that network and open the cluster's ports, or "+correct,
		"join: cannot reach node %s at its cluster address %s: %v", node, address, err)
}

// openClusterPorts listens on the Raft port and the API port, which also shows that the member will be able to.
// After an error it returns the listeners that it has opened.
func (d *Daemon) openClusterPorts() (out []*net.TCPListener, err error) {
	alt := d.cfg.Listen.AdvertiseAlt
	for _, port := range []string{d.cfg.Listen.Raft, d.cfg.Listen.API} {
		addrs := []string{port}
		if fixedHost(port) != "" {
			addrs = multihome.OnHosts(port, multihome.Pair(port, alt))
		}
		for _, addr := range addrs {
			ln, err := net.Listen("tcp", addr)
			switch {
			case err == nil:
				out = append(out, ln.(*net.TCPListener))
			case alt == "" || !errors.Is(err, syscall.EADDRNOTAVAIL): // one of two networks may be down
				return out, api.Errorf(api.CodeRefused, fmt.Sprintf("free the port, or correct [listen] in %s and restart clusterd%s",
					d.cfgPath, sameToken), "join: %v", err)
			}
		}
	}
	return out, nil
}
