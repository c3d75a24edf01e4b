package quorum

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// logResponse is the response on PathLog.
type logResponse struct {
	voters.LogReport
	// Findings explains why the node is impaired. A node that cannot rejoin has no other way to report that.
	Findings []status.Finding `json:"findings,omitempty"`
}

// Answer is the response of a node of this cluster to a probe for its history.
type Answer struct {
	voters.LogReport
	// Findings explains why the node is impaired, if it is.
	Findings []status.Finding
	// ID is the identity in the certificate of the node.
	ID pki.Identity
	// At is the address at which the node answered.
	At localnode.Peer
	// NewKeys reports that the node has keys that replaced those of the probing node.
	NewKeys bool
	// Refusal is set if the node is running but did not report its history. Log is then empty.
	Refusal error
}

// Prober queries nodes for their history. Unlike the other node-to-node clients, it accepts every
// node of the cluster regardless of its status in the Raft log. That includes a removed node,
// another machine that uses a member's name, and a node with newer keys. The caller decides which
// answers to trust.
type Prober struct {
	// Files holds the certificate and the certificate authorities of the probing node.
	Files *pki.Files
	// Now returns the time at which certificates are verified.
	Now func() time.Time
	// Life is the cluster incarnation of the probing node.
	Life uint64
	// Address returns the API address at which the probing node wants to be probed in return, or
	// "". Address may be nil.
	Address func() string

	mu      sync.Mutex
	clients map[string]*probeClient // by remote address and own address
}

// probeClient keeps its connection open between requests, and remembers the certificate chain of
// its last handshake.
type probeClient struct {
	*api.Client
	chain atomic.Pointer[[]*x509.Certificate]
}

// Ask probes all peers concurrently and returns the answers, keyed by the node name in each
// certificate. A peer is omitted if no node of this cluster answers at its address.
func (p *Prober) Ask(ctx context.Context, peers []localnode.Peer) map[string]Answer {
	byAddress := map[string]localnode.Peer{}
	for _, peer := range peers {
		byAddress[peer.API] = peer
	}
	var distinct []localnode.Peer
	for address := range byAddress {
		distinct = append(distinct, localnode.Peer{Name: address, API: address})
	}
	out := map[string]Answer{}
	for _, a := range localnode.AskAll(distinct,
		func(x localnode.Peer) (Answer, error) { return p.AskOne(ctx, byAddress[x.API]) }) {
		// If two machines have the same name, keep the one with the later history.
		if had, ok := out[a.ID.Name]; !ok || a.Newer(had.LogReport) {
			out[a.ID.Name] = a
		}
	}
	return out
}

// AskOne probes one peer. It returns an error if no node of this cluster answers at its address.
func (p *Prober) AskOne(ctx context.Context, peer localnode.Peer) (Answer, error) {
	var log logResponse
	a, err := p.get(ctx, peer, routeLog.Route, &log)
	switch {
	case a.Refusal == nil:
		a.LogReport, a.Findings = log.LogReport, log.Findings
	case mutation.Off(mutation.RefusalIsAnswer):
		return Answer{}, a.Refusal
	}
	return a, err
}

// get is Get for any node that responds at the peer's address.
func (p *Prober) get(ctx context.Context, peer localnode.Peer, route api.Route, out any) (Answer, error) {
	c := p.client(peer)
	err := c.Do(ctx, route.Method, route.Path, nil, out)
	chain := c.chain.Load()
	if chain == nil || err != nil && slices.Contains([]api.Code{api.CodeUnreachable, api.CodeTimeout}, api.AsError(err).Code) {
		return Answer{}, errors.Join(fmt.Errorf("no response from %s", peer.API), err)
	}

	// The chain is verified again, because the keys may have changed since the handshake.
	id, newKeys, untrusted := p.verify(*chain)
	if id.Cluster != p.Files.ID.Cluster || id.Role != pki.Node {
		return Answer{}, fmt.Errorf("%s is not a node of this cluster", peer.API)
	}
	a := Answer{ID: id, At: localnode.Peer{Name: id.Name, API: peer.API, Alt: peer.Alt}, NewKeys: newKeys, Refusal: err}
	if untrusted != nil {
		c.Close()
		a.Refusal = untrusted
	}
	return a, nil
}

// Get reads a route without parameters from a peer into out. It returns an error if that node does not
// respond at its address. The Answer has no history.
func (p *Prober) Get(ctx context.Context, peer localnode.Peer, route api.Route, out any) (Answer, error) {
	a, err := p.get(ctx, peer, route, out)
	if err == nil && a.ID.Name != peer.Name {
		err = fmt.Errorf("%s is node %s, not %s", peer.API, a.ID.Name, peer.Name)
	}
	return a, err
}

// Knows reports whether a certificate chain belongs to a node of this cluster, with any generation of its keys.
func (p *Prober) Knows(chain []*x509.Certificate) bool {
	if len(chain) == 0 {
		return false
	}
	_, retired := p.Files.Retired(chain[0])
	_, _, err := p.verify(chain)
	return retired || err == nil
}

// verify verifies a certificate chain. It returns the identity in the chain even if the chain is
// rejected.
func (p *Prober) verify(chain []*x509.Certificate) (id pki.Identity, newKeys bool, err error) {
	id, err = p.Files.Verify(chain, p.Now(), pki.Want{Role: pki.Node, Ended: true})
	if err == nil || mutation.Off(mutation.HistoriesCrossKeys) {
		return id, false, err
	}
	if _, ok := p.Files.Successor(chain); ok {
		return id, true, nil
	}
	return id, false, err
}

func (p *Prober) client(peer localnode.Peer) *probeClient {
	own := ""
	if p.Address != nil {
		own = p.Address()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	key := peer.API + " " + peer.Alt + " " + own
	if c := p.clients[key]; c != nil {
		return c
	}

	c := &probeClient{}
	cfg := p.Files.ClientTLS(p.Now, pki.Want{})
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		c.chain.Store(&cs.PeerCertificates)
		// A node with retired keys is not trusted, but the request shows it which node to probe.
		if _, retired := p.Files.Retired(cs.PeerCertificates[0]); retired {
			return nil
		}
		_, _, err := p.verify(cs.PeerCertificates)
		return err
	}
	c.Client = api.DialTLSWith(peer.API, cfg, peer.ConnectAPI)
	c.SetHeader(httpapi.Forwarded, p.Files.ID.Name)
	c.SetHeader(httpapi.Life, fmt.Sprint(p.Life))
	// A route other than PathLog rejects an incarnation that is lower than the one in the peer's Raft log.
	c.SetHeader(httpapi.Incarnation, fmt.Sprint(uint64(1)<<62))
	if own != "" {
		c.SetHeader(HeaderAddress, own)
	}
	if p.clients == nil {
		p.clients = map[string]*probeClient{}
	}
	p.clients[key] = c
	return c
}

// Close closes the idle connections of p. It can be used again afterwards.
func (p *Prober) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.clients {
		c.Close()
	}
	p.clients = nil
}
