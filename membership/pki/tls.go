package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
)

// Reason is the reason why a peer's certificate was refused. The strings are metric label values
// and must not change.
type Reason string

// These are the reasons for refusing a certificate.
const (
	NoCertificate Reason = "no-certificate"
	OtherCluster  Reason = "other-cluster"
	Untrusted     Reason = "untrusted" // right cluster by name, not signed by its CA
	Expired       Reason = "expired"
	NotYetValid   Reason = "not-yet-valid"
	WrongName     Reason = "wrong-name" // not the expected node, or no blockhouse URI
	WrongRole     Reason = "wrong-role" // for example, an administrator instead of a node
	// Former means that the machine's node name now belongs to another machine.
	Former Reason = "former-holder"
)

// RefusedError reports that a peer's certificate was refused.
type RefusedError struct {
	Reason Reason
	Text   string
	Next   string
}

// Denied lets layers that do not import this package recognize the error as a refusal.
func (e *RefusedError) Denied() bool { return true }

func (e *RefusedError) Error() string {
	s := "peer rejected: " + e.Text
	if e.Next != "" {
		s += "; " + e.Next
	}
	return s
}

// Files holds the certificate that a node presents and the CAs that it trusts. The fields keep
// their initial values. A certificate can be renewed while connections and TLS configurations are
// in use, so every method uses the Files most recently passed to Replace.
type Files struct {
	ID   Identity
	Cert tls.Certificate   // leaf and CAs
	CA   *x509.Certificate // the signing CA
	// Others are additional trusted CAs, either the same CA with an earlier expiry or a different
	// CA during a key rotation.
	Others []*x509.Certificate

	succession []*x509.Certificate
	newer      atomic.Pointer[Files]
}

// Now returns the Files most recently passed to Replace, or f if Replace has not been called.
func (f *Files) Now() *Files {
	if n := f.newer.Load(); n != nil {
		return n
	}
	return f
}

// Replace makes f use the certificate and CAs of n. Open connections are not affected.
func (f *Files) Replace(n *Files) { f.newer.Store(n) }

// CAs returns the trusted CAs, starting with the signing CA.
func (f *Files) CAs() []*x509.Certificate {
	f = f.Now()
	return append([]*x509.Certificate{f.CA}, f.Others...)
}

// Leaf returns the certificate that f presents.
func (f *Files) Leaf() *x509.Certificate { return f.Now().Cert.Leaf }

// Due reports whether the certificate should be renewed because less than a third of its lifetime
// is left. It returns false if now is before the CA became valid, because the clock must then be
// wrong.
func (f *Files) Due(now time.Time) bool {
	f = f.Now()
	return !now.Before(f.CA.NotBefore) && f.Cert.Leaf.NotAfter.Sub(now) < LeafLifetime/3
}

// CADue is like Files.Due for a CA certificate.
func CADue(ca *x509.Certificate, now time.Time) bool {
	return !now.Before(ca.NotBefore) && ca.NotAfter.Sub(now) < CALifetime/3
}

// NewFiles combines a signed certificate, its key and the CAs, all PEM, and checks that they belong
// together.
func NewFiles(certPEM, keyPEM, caPEM []byte) (*Files, error) {
	cas, err := ParseCAs(caPEM)
	if err != nil {
		return nil, err
	}
	cluster := ""
	for _, c := range cas {
		of, err := ClusterOf(c)
		if err != nil {
			return nil, err
		}
		if cluster != "" && of != cluster {
			return nil, fmt.Errorf("the CA certificates belong to two different clusters, %s and %s", cluster, of)
		}
		cluster = of
	}
	leaf, err := parseCert("certificate", certPEM)
	if err != nil {
		return nil, err
	}
	id, err := IdentityOf(leaf)
	if err != nil {
		return nil, err
	}
	if id.Cluster != cluster {
		return nil, fmt.Errorf("certificate of %s does not belong to cluster %s", id, cluster)
	}
	if err := signedBy(leaf, cas); err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", id, err)
	}
	key, err := parseKey("key of "+id.String(), keyPEM)
	if err != nil {
		return nil, err
	}
	if !key.PublicKey.Equal(leaf.PublicKey) {
		return nil, fmt.Errorf("certificate of %s: the private key does not match", id)
	}
	// The chain includes the CAs, so that a joining node can pin one by its hash.
	chain := [][]byte{leaf.Raw}
	for _, c := range cas {
		chain = append(chain, c.Raw)
	}
	return &Files{
		ID:   id,
		Cert: tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf},
		CA:   cas[0], Others: cas[1:],
	}, nil
}

// signedBy returns nil if one of cas signed leaf. It ignores the validity period.
func signedBy(leaf *x509.Certificate, cas []*x509.Certificate) (err error) {
	for _, c := range cas {
		if err = leaf.CheckSignatureFrom(c); err == nil {
			return nil
		}
	}
	return err
}

// Issue generates a key and its certificate in one step, for use on the node that holds the CA.
func (ca *CA) Issue(role Role, name string, now time.Time) (certPEM, keyPEM []byte, err error) {
	csr, keyPEM, err := NewCSR(name)
	if err != nil {
		return nil, nil, err
	}
	certPEM, err = ca.SignCSR(csr, Identity{Cluster: ca.Cluster, Role: role, Name: name}, now)
	if err != nil {
		return nil, nil, err
	}
	return certPEM, keyPEM, nil
}

// SaveFiles writes node.key, ca.crt and finally node.crt into dir.
func SaveFiles(dir string, certPEM, keyPEM, caPEM []byte) error {
	for _, f := range []struct {
		name string
		data []byte
		perm os.FileMode
	}{{KeyFile, keyPEM, 0o600}, {CAFile, caPEM, 0o644}, {CertFile, certPEM, 0o644}} {
		if err := WriteFile(filepath.Join(dir, f.name), f.data, f.perm); err != nil {
			return fmt.Errorf("save certificates: %w", err)
		}
	}
	return nil
}

// LoadFiles reads the files that SaveFiles wrote.
func LoadFiles(dir string) (*Files, error) {
	ca, err := readPEM(filepath.Join(dir, CAFile))
	if err != nil {
		return nil, fmt.Errorf("load certificates: %w", err)
	}
	cert, err := readPEM(filepath.Join(dir, CertFile))
	if err != nil {
		return nil, fmt.Errorf("load certificates: %w", err)
	}
	key, err := readKey(filepath.Join(dir, KeyFile))
	if err != nil {
		return nil, fmt.Errorf("load certificates: %w", err)
	}
	f, err := NewFiles(cert, key, ca)
	if err != nil {
		return nil, err
	}
	return f, f.LoadSuccession(dir)
}

// Want restricts the peers that Verify accepts. An empty field imposes no restriction.
type Want struct {
	Role Role
	Name string
	// Ended accepts an expired certificate, whose holder still proves that it has the key. Set it
	// only for requests that renew the certificate.
	Ended bool
	// Former detects a machine whose node name now belongs to another machine. If it is nil, the
	// name in the certificate is trusted.
	Former Names
}

// Names reports whether an identity belongs to a former holder of a node name.
type Names interface{ Former(id Identity) bool }

// NamesFunc adapts a function to the Names interface.
type NamesFunc func(Identity) bool

// Former implements Names.
func (f NamesFunc) Former(id Identity) bool { return f(id) }

// Verify checks a peer's chain against the CAs of f at time now and returns the peer's identity.
// Any error is a *RefusedError.
func (f *Files) Verify(chain []*x509.Certificate, now time.Time, want Want) (Identity, error) {
	f = f.Now()
	if len(chain) == 0 {
		return Identity{}, &RefusedError{
			Reason: NoCertificate, Text: "no certificate was presented",
			Next: "add a node with clusteradm join; as an administrator, " +
				"use the local socket or a certificate of this cluster",
		}
	}
	leaf := chain[0]
	id, err := IdentityOf(leaf)
	if err != nil {
		return Identity{}, &RefusedError{Reason: WrongName, Text: err.Error()}
	}
	if id.Cluster != f.ID.Cluster {
		return id, &RefusedError{
			Reason: OtherCluster, Text: fmt.Sprintf("%s %s has a certificate of cluster %s, but this is cluster %s",
				id.Role, id.Name, id.Cluster, f.ID.Cluster),
			Next: "check the address, or join the node again with a token of this cluster",
		}
	}
	roots := x509.NewCertPool()
	for _, c := range f.CAs() {
		roots.AddCert(c)
	}
	_, err = leaf.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	var inv x509.CertificateInvalidError
	switch {
	case errors.As(err, &inv) && inv.Reason == x509.Expired:
		if now.Before(leaf.NotBefore) {
			return id, &RefusedError{Reason: NotYetValid,
				Text: fmt.Sprintf("the certificate of %s %s is not valid before %s, and the local time is %s",
					id.Role, id.Name, leaf.NotBefore.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339)),
				Next: "synchronize the clocks"}
		}
		if want.Ended && signedBy(leaf, f.CAs()) == nil {
			break
		}
		return id, &RefusedError{Reason: Expired, Text: fmt.Sprintf("the certificate of %s %s expired at %s",
			id.Role, id.Name, leaf.NotAfter.UTC().Format(time.RFC3339)),
			Next: "check the clocks; a node that is still a member renews its certificate automatically"}
	case err != nil:
		return id, &RefusedError{Reason: Untrusted,
			Text: fmt.Sprintf("the certificate of %s %s is not signed by the CA of this cluster: %v",
				id.Role, id.Name, err)}
	}
	if want.Role != "" && id.Role != want.Role {
		return id, &RefusedError{Reason: WrongRole,
			Text: fmt.Sprintf("the peer is %s %s, but the role %s is required", id.Role, id.Name, want.Role)}
	}
	if want.Name != "" && id.Name != want.Name {
		return id, &RefusedError{Reason: WrongName, Text: fmt.Sprintf("the peer is %s %s, expected %s",
			id.Role, id.Name, want.Name), Next: "check the addresses in clusteradm node list"}
	}
	if want.Former != nil && id.Role == Node && want.Former.Former(id) {
		return id, FormerHolder(id.Name)
	}
	return id, nil
}

// FormerHolder returns the refusal for a machine whose node name now belongs to another machine.
func FormerHolder(node string) *RefusedError {
	return &RefusedError{Reason: Former, Next: "join that machine again under another name",
		Text: fmt.Sprintf("the certificate belongs to a machine that was removed as node %s; "+
			"another machine now has that name",
			node)}
}

// ServerTLS returns a server configuration that requests a client certificate but does not verify
// it. The listener must call Verify on ConnectionState.PeerCertificates after the handshake, which
// lets it respond with the reason for a refusal. raftlog.Mux works this way.
func (f *Files) ServerTLS(alpn ...string) *tls.Config {
	c := &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{f.Cert},
		NextProtos:   slices.Clone(alpn),
		// ClientCAs is not set. Given a list of acceptable CAs, a client of another cluster would
		// present no certificate, and the log message could not identify it.
		ClientAuth: tls.RequestClientCert,
	}
	// GetCertificate would not work, because it is called only if the client sends a server name.
	c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		now := c.Clone()
		now.GetConfigForClient, now.Certificates = nil, []tls.Certificate{f.Now().Cert}
		return now, nil
	}
	return c
}

// StrictServerTLS returns a server configuration for listeners that cannot verify the peer
// themselves, such as net/http. A refused handshake fails with a *RefusedError, which is also
// passed once to refused, without the peer's address. If optional is set, a peer without a
// certificate is accepted, as the join call requires.
func (f *Files) StrictServerTLS(now func() time.Time, want Want, optional bool, refused func(*RefusedError),
	alpn ...string) *tls.Config {
	c := f.ServerTLS(alpn...)
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		if optional && len(cs.PeerCertificates) == 0 {
			return nil
		}
		_, err := f.Verify(cs.PeerCertificates, now(), want)
		return reportRefusal(err, refused)
	}
	// A resumed session would still be verified, but tickets issued under a former CA are not
	// wanted either.
	c.SessionTicketsDisabled = true
	return c
}

func reportRefusal(err error, refused func(*RefusedError)) error {
	var r *RefusedError
	if errors.As(err, &r) && refused != nil {
		refused(r)
	}
	return err
}

// ClientTLS returns a client configuration. The server must belong to this cluster and match want,
// or the handshake fails with a *RefusedError.
func (f *Files) ClientTLS(now func() time.Time, want Want, alpn ...string) *tls.Config {
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{f.Cert},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &f.Now().Cert, nil
		},
		NextProtos: slices.Clone(alpn),
		// Certificates contain node names instead of host names, so the library's host name check
		// does not apply. VerifyConnection does all the verification.
		InsecureSkipVerify: true, //nolint:gosec // see above
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := f.Verify(cs.PeerCertificates, now(), want)
			return err
		},
	}
}

// JoinTLS returns the client configuration for a node that has no certificate yet. The server must
// present a CA that matches the token's hash and a node certificate signed by that CA. The CA is
// then passed to got.
func (t Token) JoinTLS(now func() time.Time, got func(ca *x509.Certificate), alpn ...string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         slices.Clone(alpn),
		InsecureSkipVerify: true, //nolint:gosec // pinned by hash instead
		VerifyConnection: func(cs tls.ConnectionState) error {
			for _, c := range cs.PeerCertificates {
				if Hash(c) != t.CAHash {
					continue
				}
				cluster, err := ClusterOf(c)
				if err != nil {
					return err
				}
				f := &Files{ID: Identity{Cluster: cluster}, CA: c}
				if _, err := f.Verify(cs.PeerCertificates, now(), Want{Role: Node}); err != nil {
					return err
				}
				if got != nil {
					got(c)
				}
				return nil
			}
			return &RefusedError{Reason: Untrusted, Text: "the server's CA does not match the token",
				Next: "check the address; either the token belongs to another cluster or the connection is being " +
					"intercepted"}
		},
	}
}
