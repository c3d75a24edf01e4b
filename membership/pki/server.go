package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// A node's certificate names the node, but ordinary TLS clients such as Prometheus and curl check
// the address that they connect to. The API port therefore presents a server certificate, which is
// a copy of the node's certificate that also lists host names and IP addresses. Members identify
// each other by the URI alone, so these hosts never change who a node is to its peers.

// ServerCertFile is the name of the file in a PKI directory that stores the server certificate.
const ServerCertFile = "server.crt"

var hostName = regexp.MustCompile(`^[a-z0-9_][a-z0-9_-]{0,62}(\.[a-z0-9_][a-z0-9_-]{0,62})*$`)

// ServerHosts returns the IP addresses and host names in hosts in canonical form, sorted and
// without duplicates. It omits everything else, such as wildcards.
func ServerHosts(hosts ...string) (out []string) {
	for _, h := range hosts {
		if ip, err := netip.ParseAddr(h); err == nil {
			out = append(out, ip.Unmap().WithZone("").String())
		} else if h = strings.TrimSuffix(strings.ToLower(h), "."); len(h) <= 253 && hostName.MatchString(h) {
			out = append(out, h)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// HostsOf returns the hosts that a certificate is valid for, in the form of ServerHosts.
func HostsOf(c *x509.Certificate) []string {
	hosts := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return ServerHosts(hosts...)
}

// SignServer issues the server certificate for the node certificate leaf, as PEM. The result has
// the identity, the key and the validity period of leaf, which ca must have signed.
func (ca *CA) SignServer(leaf *x509.Certificate, hosts []string) ([]byte, error) {
	id, err := IdentityOf(leaf)
	if err != nil {
		return nil, err
	}
	if id.Role != Node {
		return nil, fmt.Errorf("sign a server certificate for %s: only nodes get one", id)
	}
	if err := leaf.CheckSignatureFrom(ca.Cert); err != nil {
		return nil, fmt.Errorf("sign a server certificate for %s: another CA signed the node's certificate: %w", id, err)
	}
	t := &x509.Certificate{Subject: leaf.Subject, URIs: leaf.URIs, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	if t.SerialNumber, err = serial(); err != nil {
		return nil, err
	}
	for _, h := range ServerHosts(hosts...) {
		if ip, err := netip.ParseAddr(h); err == nil {
			t.IPAddresses = append(t.IPAddresses, ip.AsSlice())
		} else {
			t.DNSNames = append(t.DNSNames, h)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, t, ca.Cert, leaf.PublicKey, ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign a server certificate for %s: %w", id, err)
	}
	return encodePEM("CERTIFICATE", der), nil
}

// ServerCertificate returns the chain of f with the server certificate certPEM in place of the
// node's certificate. It returns an error unless certPEM was issued for the present certificate of
// f, so a server certificate is obsolete after a renewal or a key rotation.
func (f *Files) ServerCertificate(certPEM []byte) (*tls.Certificate, error) {
	f = f.Now()
	server, err := parseCert("server certificate", certPEM)
	if err != nil {
		return nil, err
	}
	id, err := IdentityOf(server)
	if err != nil {
		return nil, err
	}
	issuer, trusted := f.Issuer(server)
	if own, _ := f.Issuer(f.Cert.Leaf); !trusted || issuer != own || id != f.ID ||
		!server.NotAfter.Equal(f.Cert.Leaf.NotAfter) || !bytes.Equal(server.RawSubject, f.Cert.Leaf.RawSubject) {
		return nil, errors.New("the server certificate was not issued for the node's present certificate")
	}
	chain := slices.Clone(f.Cert.Certificate)
	chain[0] = server.Raw
	return &tls.Certificate{Certificate: chain, PrivateKey: f.Cert.PrivateKey, Leaf: server}, nil
}
