package keyring

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// This file maintains the server certificate of the API port (see pki.ServerCertFile). A node with
// the CA key signs its own. Any other node requests it from a member, and stores it so that it can
// be scraped after a restart even if it reaches no other node.

const (
	// pathServerCertificate is the route on which a node requests its server certificate.
	pathServerCertificate = "/v1/cluster/server-certificate"
	// maxServerHosts limits the hosts in a request, because the signer may have to resolve each.
	maxServerHosts = 8
)

type serverCertificateRequest struct {
	Addresses []string `json:"addresses"` // IP addresses and host names
}

type serverCertificateReply struct {
	Cert string `json:"cert"` // PEM
}

// serverCertificate is a server certificate and the node's files for which it was validated.
type serverCertificate struct {
	files *pki.Files
	pem   []byte
	chain *tls.Certificate
}

// APIServerTLS returns the TLS configuration of the API port. It presents the server certificate,
// or the node's certificate while there is no valid server certificate.
func (kr *Ring) APIServerTLS(alpn ...string) *tls.Config {
	c := kr.Files.ServerTLS(alpn...)
	withNodeCertificate := c.GetConfigForClient
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		now, err := withNodeCertificate(hello)
		if chain := kr.serverChain(); err == nil && chain != nil {
			now.Certificates = []tls.Certificate{*chain}
		}
		return now, err
	}
	return c
}

// serverChain returns the chain of the server certificate, or nil if the node has none for its
// present certificate.
func (kr *Ring) serverChain() *tls.Certificate {
	s, files := kr.server.Load(), kr.Files.Now()
	if s == nil {
		return nil
	}
	if s.files == files {
		return s.chain
	}
	chain, _ := files.ServerCertificate(s.pem) // nil if the server certificate is obsolete
	kr.server.CompareAndSwap(s, &serverCertificate{files: files, pem: s.pem, chain: chain})
	return chain
}

// missingServerHosts returns the hosts for which the API port has no valid certificate.
func (kr *Ring) missingServerHosts(hosts []string) []string {
	chain := kr.serverChain()
	if chain == nil {
		return hosts
	}
	have := pki.HostsOf(chain.Leaf)
	return slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return slices.Contains(have, h) })
}

// OpenServerCertificate signs or loads the server certificate without contacting another node. The
// control process calls it before it opens the API port. KeepServerCertificate retries and reports
// whatever fails here.
func (kr *Ring) OpenServerCertificate() {
	if identity.HasAuthority(kr.Config.DataDir) && kr.signOwnServerCertificate(pki.ServerHosts(kr.Hosts()...)) == nil {
		return
	}
	if pem, err := os.ReadFile(filepath.Join(kr.dir(), pki.ServerCertFile)); err == nil {
		kr.server.Store(&serverCertificate{pem: pem})
	}
}

// KeepServerCertificate replaces the server certificate when the node's certificate or its address
// changes, until ctx is canceled.
func (kr *Ring) KeepServerCertificate(ctx context.Context) {
	const quietFailures = 5 // failures are normal until the cluster has recorded a new address
	var (
		failures int
		wait     int // seconds until the next attempt
		files    *pki.Files
		hosts    []string
	)
	for ; ctx.Err() == nil; _ = kr.Clock.Sleep(ctx, time.Second) {
		if f, h := kr.Files.Now(), pki.ServerHosts(kr.Hosts()...); f != files || !slices.Equal(h, hosts) {
			files, hosts, failures, wait = f, h, 0, 0
		}
		if wait--; wait > 0 || len(kr.missingServerHosts(hosts)) == 0 {
			continue
		}
		var err error
		switch {
		case identity.HasAuthority(kr.Config.DataDir):
			err = kr.signOwnServerCertificate(hosts)
		case kr.LeaseLeft() > 0:
			err = kr.requestServerCertificate(ctx, hosts)
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		wait = 1 << min(failures, 6)
		if failures++; failures == quietFailures {
			kr.Log.Warn("cannot get a server certificate for the API port; Prometheus cannot verify this node; retrying",
				zap.Strings("hosts", kr.missingServerHosts(hosts)), zap.Error(err))
		}
	}
}

func (kr *Ring) signOwnServerCertificate(hosts []string) error {
	ca, err := pki.LoadCA(kr.dir())
	if err != nil {
		return err
	}
	pem, err := ca.SignServer(kr.Files.Leaf(), hosts)
	if err != nil {
		return err
	}
	return kr.useServerCertificate(pem)
}

func (kr *Ring) useServerCertificate(pem []byte) error {
	files := kr.Files.Now()
	chain, err := files.ServerCertificate(pem)
	if err != nil {
		return err
	}
	kr.server.Store(&serverCertificate{files: files, pem: pem, chain: chain})
	return nil
}

// requestServerCertificate gets the server certificate from the first member that signs one. It
// uses a certificate that covers only some of the hosts, but returns an error for it.
func (kr *Ring) requestServerCertificate(ctx context.Context, hosts []string) error {
	errs := []error{errors.New("no member has signed the certificate")}
	for _, p := range kr.Peers() {
		if rec, _ := kr.Record(p.Name); p.API == "" || !Signs(rec.Roles) || !rec.Active() {
			continue
		}
		cctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		got, err := api.Call(cctx, kr.Client(p), routeServerCertificate, serverCertificateRequest{Addresses: hosts})
		cancel()
		missed := kr.missingServerHosts(hosts)
		if err == nil {
			err = kr.useServerCertificate([]byte(got.Cert))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", p.Name, err))
			continue
		}
		missing := kr.missingServerHosts(hosts)
		if !slices.Equal(missing, missed) {
			if err := pki.WriteFile(filepath.Join(kr.dir(), pki.ServerCertFile), []byte(got.Cert), 0o644); err != nil {
				kr.Log.Warn("cannot store the server certificate; it is requested again after a restart", zap.Error(err))
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("%s cannot confirm that %v belong to this node", p.Name, missing)
		}
		return nil
	}
	return errors.Join(errs...)
}

var routeServerCertificate = httpapi.NodeRoute[serverCertificateRequest, serverCertificateReply](
	"POST", pathServerCertificate, api.ForMembers)

// certifyServer signs a server certificate for the key and the identity that the calling node has
// just proved to hold.
func (kr *Ring) certifyServer(ctx context.Context, _ api.Principal,
	q serverCertificateRequest) (serverCertificateReply, error) {
	if len(q.Addresses) > maxServerHosts {
		return serverCertificateReply{}, api.Errorf(api.CodeUsage, "", "a server certificate may have at most %d hosts, not %d",
			maxServerHosts, len(q.Addresses))
	}
	caller := httpapi.CallerOf(ctx)
	if caller.Leaf == nil {
		return serverCertificateReply{}, api.Errorf(api.CodeDenied, "", "only another node may request a server certificate")
	}
	if !identity.HasAuthority(kr.Config.DataDir) {
		return serverCertificateReply{}, api.Errorf(api.CodeNotFound, "", "%s does not have the CA key", kr.Self().Node)
	}
	ca, err := pki.LoadCA(kr.dir())
	if err != nil {
		return serverCertificateReply{}, err
	}
	var list []members.Record
	kr.Cluster().Read(func(v machines.View) { list = v.Members.State().List() })
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	hosts := confirmedHosts(list, caller.ID.Name, q.Addresses, func(name string) []string {
		addresses, _ := net.DefaultResolver.LookupHost(ctx, name) // a name that does not resolve is not confirmed
		return addresses
	})
	pem, err := ca.SignServer(caller.Leaf, hosts)
	if err != nil {
		return serverCertificateReply{}, api.Errorf(api.CodeConflict, "", "%v", err)
	}
	return serverCertificateReply{Cert: string(pem)}, nil
}

// confirmedHosts returns the requested hosts that belong to node, so that a node without the CA key
// cannot pose as another machine to a scraper. These are the node's name, its recorded addresses,
// and host names that resolve to one of them. The name of another member and the address of
// another active member are never confirmed.
func confirmedHosts(list []members.Record, node string, requested []string, resolve func(string) []string) []string {
	var own, foreign []string
	for _, r := range list {
		switch address := localnode.WithoutPort(r.Addresses.API); {
		case r.Name == node:
			own = pki.ServerHosts(address, r.Addresses.Alt)
		case r.Active():
			foreign = append(foreign, r.Name, address, r.Addresses.Alt)
		default:
			foreign = append(foreign, r.Name)
		}
	}
	foreign = pki.ServerHosts(foreign...)
	own = slices.DeleteFunc(own, func(h string) bool { return slices.Contains(foreign, h) })
	isOwn := func(h string) bool { return slices.Contains(own, h) }
	return slices.DeleteFunc(pki.ServerHosts(requested...), func(h string) bool {
		if _, err := netip.ParseAddr(h); err == nil || isOwn(h) {
			return !isOwn(h)
		}
		return slices.Contains(foreign, h) || h != node && !slices.ContainsFunc(pki.ServerHosts(resolve(h)...), isOwn)
	})
}
