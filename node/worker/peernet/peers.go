// Package peernet connects a worker to the workers of other nodes. It uses a dedicated port and
// mutual TLS with the cluster's certificates, and does not involve the control process.
package peernet

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// TLS holds the server and client configurations for a protocol. The keys are reloaded for each
// connection, because they are renewed while workers run.
type TLS struct {
	Server *tls.Config
	Client func(node string) *tls.Config
}

// NewTLS returns the configurations for the protocol alpn, with the keys in dir. The function told
// returns the members that the control process last sent to the worker. Both sides use it to reject
// a machine whose node name now belongs to another machine.
func NewTLS(dir, alpn string, now func() time.Time, told func() *members.State) TLS {
	former := formerly(told)
	return TLS{
		Server: ServerTLS(dir, now, told, alpn),
		Client: func(node string) *tls.Config {
			f, err := pki.LoadFiles(dir)
			if err != nil { // the handshake reports the error
				return &tls.Config{MinVersion: tls.VersionTLS13, VerifyConnection: func(tls.ConnectionState) error { return err }}
			}
			return f.ClientTLS(now, pki.Want{Role: pki.Node, Name: node, Former: former}, alpn)
		},
	}
}

// ServerTLS returns the server configuration for one or more protocols. See NewTLS.
func ServerTLS(dir string, now func() time.Time, told func() *members.State, alpn ...string) *tls.Config {
	former := formerly(told)
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		f, err := pki.LoadFiles(dir)
		if err != nil {
			return nil, err
		}
		return f.StrictServerTLS(now, pki.Want{Role: pki.Node, Former: former}, false, nil, alpn...), nil
	}}
}

func formerly(told func() *members.State) pki.Names {
	return pki.NamesFunc(func(id pki.Identity) bool { return told().Former(id.Name, id.Number, id.Key) })
}

// Name returns the name of the node at the other end of a connection.
func Name(cs tls.ConnectionState) (string, error) {
	if len(cs.PeerCertificates) == 0 {
		return "", errors.New("the peer presented no certificate")
	}
	id, err := pki.IdentityOf(cs.PeerCertificates[0])
	return id.Name, err
}

// NewNetwork returns the dialer of a worker. The function told is that of NewTLS, and format returns the active
// cluster format. The addresses come from the cluster state,
// because a worker keeps running when the configuration file changes.
func NewNetwork(cfg *config.Config, told func() *members.State, format func() uint32, log *zap.Logger) *multihome.Network {
	first := func() map[string]string {
		all := map[string]string{}
		for name, r := range told().Members {
			all[name] = r.Addresses.Raft
		}
		return all
	}
	hosts := func() (h multihome.Hosts) {
		for name, r := range told().Members {
			h.Add(name, r.Addresses.Raft, r.Addresses.Alt)
		}
		h.Own = h.Peers[cfg.Name]
		return h
	}
	return multihome.New(multihome.Config{Heartbeat: cfg.Times().Heartbeat, Log: log, First: first, Hosts: hosts,
		TellsBusy: func() bool { return format() >= clusterformat.BusyLinks }})
}

// retry is the interval between attempts to open a port that is in use.
const retry = time.Second

// port is a listener that opens its address as soon as it can. A port that is in use must not keep
// a worker from the work that needs no other nodes.
type port struct {
	network   *multihome.Network
	addr, key string
	log       *zap.Logger
	ctx       context.Context
	stop      context.CancelFunc
	mu        sync.Mutex
	ln        net.Listener
}

// Listen returns a listener that opens addr as soon as it is free. The argument key is the
// configuration key of the address, for log messages.
func Listen(ctx context.Context, n *multihome.Network, addr, key string, log *zap.Logger) net.Listener {
	ctx, cancel := context.WithCancel(ctx)
	return &port{network: n, addr: addr, key: key, log: log, ctx: ctx, stop: cancel}
}

// Accept implements net.Listener.
func (p *port) Accept() (net.Conn, error) {
	said := ""
	for {
		p.mu.Lock()
		ln := p.ln
		var err error
		if ln == nil && p.ctx.Err() == nil {
			if ln, err = p.network.Listen(p.addr); err == nil {
				p.ln = ln
			}
		}
		p.mu.Unlock()
		switch {
		case ln != nil:
			return ln.Accept()
		case err == nil:
			return nil, net.ErrClosed
		case err.Error() != said:
			said = err.Error()
			p.log.Error("cannot open the port for connections from other nodes; retrying", zap.String("key", p.key),
				zap.Error(err))
		}
		select {
		case <-time.After(retry):
		case <-p.ctx.Done():
		}
	}
}

// Close implements net.Listener.
func (p *port) Close() error {
	p.stop()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ln == nil {
		return nil
	}
	return p.ln.Close()
}

type textAddr string

func (a textAddr) Network() string { return "tcp" }
func (a textAddr) String() string  { return string(a) }

// Addr implements net.Listener.
func (p *port) Addr() net.Addr { return textAddr(p.addr) }
