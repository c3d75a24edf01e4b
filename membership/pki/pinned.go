package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/url"
	"time"
)

// The cluster state records ("pins") the public keys of users, hosts and tenants. The TLS handshake
// proves that a client has the private key, so the token of a host or a tenant stays valid when the
// authority that signed its certificate is replaced.

// Issuer returns the KeyID of the authority that signed leaf, and whether f still trusts that
// authority. The KeyID is empty if no present or earlier authority of the cluster signed leaf.
// Issuer ignores the validity period.
func (f *Files) Issuer(leaf *x509.Certificate) (authority string, trusted bool) {
	f = f.Now()
	present := f.CAs()
	for i, ca := range append(present, f.succession...) {
		if leaf.CheckSignatureFrom(ca) == nil {
			return KeyID(ca.RawSubjectPublicKeyInfo), i < len(present)
		}
	}
	return "", false
}

// SignPinned signs a certificate request (PEM) for id, valid for d from now. It returns the
// certificate as PEM and the KeyID that the cluster state has to pin.
func (ca *CA) SignPinned(csrPEM []byte, id Identity, now time.Time, d time.Duration) (certPEM []byte, key string, err error) {
	req, err := parseCSR(csrPEM)
	if err != nil {
		return nil, "", fmt.Errorf("read the certificate request: %w", err)
	}
	der, err := ca.Sign(id, req.PublicKey, now, d)
	if err != nil {
		return nil, "", err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, "", fmt.Errorf("sign certificate for %s: %w", id, err)
	}
	return encodePEM("CERTIFICATE", der), KeyID(leaf.RawSubjectPublicKeyInfo), nil
}

// SelfSigned generates a key and a self-signed certificate for a managed host, both as PEM. The
// cluster accepts the certificate after the host's tenant has registered the returned KeyID.
func SelfSigned(cluster, host string, now time.Time) (certPEM, keyPEM []byte, keyID string, err error) {
	if keyPEM, err = NewHostKey(); err != nil {
		return nil, nil, "", err
	}
	key, err := ParseHostKey(keyPEM)
	if err != nil {
		return nil, nil, "", err
	}
	certPEM, err = key.SelfSign(cluster, host, now)
	return certPEM, keyPEM, key.ID, err
}

// HostKey is the key of a managed host, which may exist before the host knows its cluster.
type HostKey struct {
	// ID is the KeyID that the host's tenant registers.
	ID      string
	private *ecdsa.PrivateKey
}

// NewHostKey generates the private key of a managed host, as PEM.
func NewHostKey() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate a host key: %w", err)
	}
	return encodeKey(key)
}

// ParseHostKey parses the result of NewHostKey.
func ParseHostKey(keyPEM []byte) (*HostKey, error) {
	key, err := parseKey("read the host key", keyPEM)
	if err != nil {
		return nil, err
	}
	spki, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("read the host key: %w", err)
	}
	return &HostKey{ID: KeyID(spki), private: key}, nil
}

// SelfSign returns the certificate, as PEM, with which the host connects to a cluster.
func (k *HostKey) SelfSign(cluster, host string, now time.Time) ([]byte, error) {
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: host},
		URIs:        []*url.URL{Identity{Cluster: cluster, Role: Host, Name: host}.URI()},
		NotBefore:   now.Add(-backdate),
		NotAfter:    now.Add(CALifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &k.private.PublicKey, k.private)
	if err != nil {
		return nil, fmt.Errorf("create the certificate of %s: %w", host, err)
	}
	return encodePEM("CERTIFICATE", der), nil
}

// TokenFiles returns the Files of a token, whose parts are PEM. Unlike NewFiles, it does not
// require that one of the authorities signed the certificate.
func TokenFiles(certPEM, keyPEM, caPEM []byte) (*Files, error) {
	cas, err := ParseCAs(caPEM)
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("read the certificate and its key: %w", err)
	}
	id, err := IdentityOf(cert.Leaf)
	if err != nil {
		return nil, err
	}
	return &Files{ID: id, Cert: cert, CA: cas[0], Others: cas[1:]}, nil
}

// TokenTLS returns the client configuration of a token. It accepts a node that a trusted authority
// has signed. It also accepts a node that proves a succession from a trusted authority to its own,
// and then calls rotated, so that the client can fetch the new authorities and drop the old ones.
func (f *Files) TokenTLS(now func() time.Time, rotated func()) *tls.Config {
	c := f.ClientTLS(now, Want{Role: Node})
	verify := c.VerifyConnection
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs)
		if refused, ok := errors.AsType[*RefusedError](err); ok && refused.Reason == Untrusted {
			if _, later := f.Successor(cs.PeerCertificates); later {
				rotated()
				return nil
			}
		}
		return err
	}
	return c
}
