// Package pki implements the cluster's certificate authority and the TLS configurations that are
// based on it. The cluster has one ECDSA P-256 CA, which is created at init. Certificates identify
// their holder by a URI, and a failed verification reports a specific reason.
//
// A certificate carries exactly one SAN, a URI:
//
//	blockhouse://CLUSTER-UUID/node/NAME
//	blockhouse://CLUSTER-UUID/admin/NAME
//	blockhouse://CLUSTER-UUID/user/NAME
//	blockhouse://CLUSTER-UUID/host/NAME
//	blockhouse://CLUSTER-UUID/tenant/NAME
//
// Certificates contain no addresses, because a node may move. A peer is identified by the URI and
// by the cluster's record of which machine currently has that name, because other machines may have
// had the name before (see Want.Former).
package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Role is the role that a certificate grants to its holder.
type Role string

// These are the certificate roles.
const (
	Node  Role = "node"
	Admin Role = "admin"
	// Host is a machine outside the cluster that may only attach disks.
	Host Role = "host"
	// User is a person or a program whose key and role the cluster state records. An Admin
	// certificate is accepted even without such a record.
	User Role = "user"
	// Tenant is a program that manages its own volumes and hosts.
	Tenant Role = "tenant"
)

func (r Role) known() bool { return r == Node || r == Admin || r == Host || r == User || r == Tenant }

// Identity is the cluster, role and name that a certificate asserts.
type Identity struct {
	Cluster string // uuid, RFC 9562 text
	Role    Role
	Name    string
	// Number is assigned to a node when it joins and is never reused, so it distinguishes
	// successive holders of a name. It is 0 if the certificate has no number.
	Number int
	// Key is the KeyID of the certificate's public key. Only IdentityOf sets it.
	Key string
}

// KeyID returns the ID of a public key, which is the hex-encoded SHA-256 of its
// SubjectPublicKeyInfo.
func KeyID(spki []byte) string {
	h := sha256.Sum256(spki)
	return hex.EncodeToString(h[:])
}

// URI returns the identity as it appears in a certificate.
func (i Identity) URI() *url.URL {
	return &url.URL{Scheme: "blockhouse", Host: i.Cluster, Path: "/" + string(i.Role) + "/" + i.Name}
}

// String returns the URI as a string.
func (i Identity) String() string { return i.URI().String() }

// IdentityOf returns the identity in a certificate. It does not verify the certificate.
func IdentityOf(c *x509.Certificate) (Identity, error) {
	if len(c.URIs) != 1 || c.URIs[0].Scheme != "blockhouse" {
		return Identity{}, fmt.Errorf("certificate %s: the blockhouse URI is missing", c.Subject)
	}
	u := c.URIs[0]
	role, name, ok := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	id := Identity{Cluster: u.Host, Role: Role(role), Name: name, Key: KeyID(c.RawSubjectPublicKeyInfo)}
	if n, err := strconv.Atoi(c.Subject.SerialNumber); err == nil && n > 0 {
		id.Number = n
	}
	if !ok || id.Cluster == "" || name == "" || strings.Contains(name, "/") || !id.Role.known() {
		return Identity{}, fmt.Errorf("certificate %s: invalid URI %s", c.Subject, u)
	}
	return id, nil
}

// These are the lifetimes of CA and leaf certificates. Both kinds are renewed when a third of the
// lifetime is left (see Files.Due and CADue).
const (
	CALifetime   = 20 * 365 * 24 * time.Hour
	LeafLifetime = 5 * 365 * 24 * time.Hour
	// backdate allows for clocks that are not set yet.
	backdate = time.Hour
)

// CA signs certificates of one cluster.
type CA struct {
	Cluster string // uuid
	Cert    *x509.Certificate
	key     *ecdsa.PrivateKey
}

// caURI returns the URI that ties a CA certificate to its cluster.
func caURI(cluster string) *url.URL {
	return &url.URL{Scheme: "blockhouse", Host: cluster, Path: "/ca"}
}

func serial() (*big.Int, error) {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("generate serial number: %w", err)
	}
	return n.Add(n, big.NewInt(1)), nil
}

// NewCA creates the CA of a cluster, valid from now.
func NewCA(cluster string, now time.Time) (*CA, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate CA key: %w", err)
	}
	return selfSigned(cluster, key, now.Add(-backdate), now.Add(CALifetime))
}

// Successor creates a replacement CA for the same cluster. It has a new key, so certificates that
// ca signed do not verify against it.
func Successor(ca *x509.Certificate, now time.Time) (*CA, error) {
	cluster, err := ClusterOf(ca)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate CA key: %w", err)
	}
	return selfSigned(cluster, key, ca.NotBefore, now.Add(CALifetime))
}

// Renew returns the same CA, with the same key and a later expiry. A peer that trusts either CA
// certificate trusts everything that the CA has signed or will sign. The result is deterministic,
// so nodes that renew independently, even months apart, get the same certificate. That is necessary
// because a join token pins the certificate and must work with every node.
func (ca *CA) Renew(now time.Time) (*CA, error) {
	const step = CALifetime / 3 * 2 // time elapsed when renewal is due
	to := ca.Cert.NotAfter.Add(step)
	for to.Sub(now) < CALifetime/3 {
		to = to.Add(step)
	}
	h := sha256.Sum256(ca.Cert.Raw)
	sn := new(big.Int).SetBytes(h[:16])
	return sign(ca.Cluster, ca.key, sn.SetBit(sn.Rsh(sn, 1), 0, 1), ca.Cert.NotBefore, to, nil)
}

func selfSigned(cluster string, key *ecdsa.PrivateKey, from, to time.Time) (*CA, error) {
	sn, err := serial()
	if err != nil {
		return nil, err
	}
	return sign(cluster, key, sn, from, to, rand.Reader)
}

// sign creates a CA certificate. If the random source chance is nil, the result is deterministic
// (RFC 6979).
func sign(cluster string, key *ecdsa.PrivateKey, sn *big.Int, from, to time.Time, chance io.Reader) (*CA, error) {
	t := &x509.Certificate{
		SerialNumber:          sn,
		Subject:               pkix.Name{Organization: []string{"Blockhouse"}, CommonName: "cluster " + cluster},
		URIs:                  []*url.URL{caURI(cluster)},
		NotBefore:             from,
		NotAfter:              to,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(chance, t, t, &key.PublicKey, key)
	if err != nil {
		return nil, fmt.Errorf("create CA certificate: %w", err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("create CA certificate: %w", err)
	}
	return &CA{Cluster: cluster, Cert: c, key: key}, nil
}

// Hash returns the SHA-256 of a CA certificate's DER encoding. A join token pins this value.
func Hash(ca *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(ca.Raw) }

// Sign issues a certificate for id and the public key pub that expires d after now. The result is
// DER.
func (ca *CA) Sign(id Identity, pub crypto.PublicKey, now time.Time, d time.Duration) ([]byte, error) {
	if id.Cluster != ca.Cluster {
		return nil, fmt.Errorf("sign certificate for %s: the CA belongs to cluster %s", id, ca.Cluster)
	}
	if !id.Role.known() || id.Name == "" || strings.ContainsAny(id.Name, "/ ") {
		return nil, fmt.Errorf("sign certificate for %s: not a valid node, user, host or tenant name", id)
	}
	sn, err := serial()
	if err != nil {
		return nil, err
	}
	subject := pkix.Name{Organization: []string{"Blockhouse " + string(id.Role)}, CommonName: id.Name}
	if id.Number > 0 {
		subject.SerialNumber = strconv.Itoa(id.Number)
	}
	t := &x509.Certificate{
		SerialNumber: sn,
		Subject:      subject,
		URIs:         []*url.URL{id.URI()},
		// The certificate is valid from the same time as the CA. A clock that is behind must not
		// lock a member out, and a certificate signed under a wrong clock must still be valid after
		// the clock is corrected.
		NotBefore:   ca.Cert.NotBefore,
		NotAfter:    now.Add(d),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if id.Role == Node {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	der, err := x509.CreateCertificate(rand.Reader, t, ca.Cert, pub, ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate for %s: %w", id, err)
	}
	return der, nil
}

// SignAgain issues a new certificate for the identity and key of leaf, with a lifetime that counts
// from now. The caller must have verified leaf and that its holder has the private key.
func (ca *CA) SignAgain(leaf *x509.Certificate, now time.Time) (certPEM []byte, err error) {
	id, err := IdentityOf(leaf)
	if err != nil {
		return nil, err
	}
	der, err := ca.Sign(id, leaf.PublicKey, now, LeafLifetime)
	if err != nil {
		return nil, err
	}
	return encodePEM("CERTIFICATE", der), nil
}

// SignCSR signs a certificate request (PEM) for id. Only the public key is taken from the request,
// because the caller has already identified the requester.
func (ca *CA) SignCSR(csrPEM []byte, id Identity, now time.Time) (certPEM []byte, err error) {
	req, err := parseCSR(csrPEM)
	if err != nil {
		return nil, fmt.Errorf("sign certificate for %s: %w", id, err)
	}
	der, err := ca.Sign(id, req.PublicKey, now, LeafLifetime)
	if err != nil {
		return nil, err
	}
	return encodePEM("CERTIFICATE", der), nil
}

func parseCSR(csrPEM []byte) (*x509.CertificateRequest, error) {
	b, rest := pem.Decode(csrPEM)
	if b == nil || b.Type != "CERTIFICATE REQUEST" || len(rest) > 0 {
		return nil, errors.New("the input must contain exactly one certificate request")
	}
	req, err := x509.ParseCertificateRequest(b.Bytes)
	if err != nil {
		return nil, err
	}
	if err := req.CheckSignature(); err != nil {
		return nil, fmt.Errorf("verify certificate request: %w", err)
	}
	if _, ok := req.PublicKey.(*ecdsa.PublicKey); !ok {
		return nil, fmt.Errorf("the certificate request has a key of type %T: must be ECDSA P-256", req.PublicKey)
	}
	return req, nil
}

// KeyOfCSR returns the KeyID of the key in a certificate request (PEM), as in Identity.Key.
func KeyOfCSR(csrPEM []byte) (string, error) {
	req, err := parseCSR(csrPEM)
	if err != nil {
		return "", fmt.Errorf("read the certificate request: %w", err)
	}
	return KeyID(req.RawSubjectPublicKeyInfo), nil
}

// NewCSR generates a private key and a certificate request for it, both as PEM. The key must stay
// with the caller.
func NewCSR(name string) (csrPEM, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generate the key of %s: %w", name, err)
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}},
		key)
	if err != nil {
		return nil, nil, fmt.Errorf("create the certificate request of %s: %w", name, err)
	}
	keyPEM, err = encodeKey(key)
	if err != nil {
		return nil, nil, err
	}
	return encodePEM("CERTIFICATE REQUEST", der), keyPEM, nil
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func encodeKey(k *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		return nil, fmt.Errorf("encode key: %w", err)
	}
	return encodePEM("PRIVATE KEY", der), nil
}

func parseCert(what string, b []byte) (*x509.Certificate, error) {
	p, _ := pem.Decode(b)
	if p == nil || p.Type != "CERTIFICATE" {
		return nil, fmt.Errorf("%s: no PEM certificate found", what)
	}
	c, err := x509.ParseCertificate(p.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return c, nil
}

func parseKey(what string, b []byte) (*ecdsa.PrivateKey, error) {
	p, _ := pem.Decode(b)
	if p == nil || p.Type != "PRIVATE KEY" {
		return nil, fmt.Errorf("%s: no PEM private key found", what)
	}
	k, err := x509.ParsePKCS8PrivateKey(p.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	e, ok := k.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("%s: unsupported key type %T: must be ECDSA", what, k)
	}
	return e, nil
}

// Encode returns the CA's certificate and key as PEM.
func (ca *CA) Encode() (certPEM, keyPEM []byte, err error) {
	keyPEM, err = encodeKey(ca.key)
	if err != nil {
		return nil, nil, err
	}
	return encodePEM("CERTIFICATE", ca.Cert.Raw), keyPEM, nil
}

// ClusterOf returns the cluster UUID of a CA certificate.
func ClusterOf(ca *x509.Certificate) (string, error) {
	if !ca.IsCA || len(ca.URIs) != 1 || ca.URIs[0].Scheme != "blockhouse" || ca.URIs[0].Path != "/ca" {
		return "", fmt.Errorf("certificate %s is not a cluster CA", ca.Subject)
	}
	return ca.URIs[0].Host, nil
}

// ParseCA is the inverse of Encode. If certPEM holds several certificates, it uses the first one
// that matches the key.
func ParseCA(certPEM, keyPEM []byte) (*CA, error) {
	certs, err := ParseCAs(certPEM)
	if err != nil {
		return nil, err
	}
	k, err := parseKey("cluster CA", keyPEM)
	if err != nil {
		return nil, err
	}
	for _, c := range certs {
		if !k.PublicKey.Equal(c.PublicKey) {
			continue
		}
		cluster, err := ClusterOf(c)
		if err != nil {
			return nil, err
		}
		return &CA{Cluster: cluster, Cert: c, key: k}, nil
	}
	return nil, errors.New("cluster CA: the private key does not match the certificate")
}

// ParseCAs parses the CAs that a node trusts. The signing CA comes first, and releases that support
// only one CA read only that certificate.
func ParseCAs(b []byte) (out []*x509.Certificate, err error) {
	for len(out) == 0 || len(bytes.TrimSpace(b)) > 0 {
		c, err := parseCert("cluster CA", b)
		if err != nil {
			return nil, err
		}
		_, b = pem.Decode(b)
		out = append(out, c)
	}
	return out, nil
}

// EncodeCAs returns the contents of ca.crt, which lists the CAs that a node trusts. The signing CA
// must come first.
func EncodeCAs(cas ...*x509.Certificate) []byte {
	var out []byte
	for _, c := range cas {
		out = append(out, encodePEM("CERTIFICATE", c.Raw)...)
	}
	return out
}

// These are the file names in a PKI directory. Key files have mode 0600.
const (
	CAFile    = "ca.crt"
	CAKeyFile = "ca.key"
	CertFile  = "node.crt"
	KeyFile   = "node.key"
)

// Save writes ca.crt and ca.key into dir.
func (ca *CA) Save(dir string) error {
	cert, key, err := ca.Encode()
	if err != nil {
		return err
	}
	if err := WriteFile(filepath.Join(dir, CAKeyFile), key, 0o600); err != nil {
		return fmt.Errorf("save cluster CA: %w", err)
	}
	if err := WriteFile(filepath.Join(dir, CAFile), cert, 0o644); err != nil {
		return fmt.Errorf("save cluster CA: %w", err)
	}
	return nil
}

// LoadCA reads ca.crt and ca.key from dir. On a node that was not given the CA key, the error
// matches os.ErrNotExist.
func LoadCA(dir string) (*CA, error) {
	cert, err := textfile.ReadFile(filepath.Join(dir, CAFile), textfile.MaxConfig)
	if err != nil {
		return nil, fmt.Errorf("load cluster CA: %w", err)
	}
	key, err := readKey(filepath.Join(dir, CAKeyFile))
	if err != nil {
		return nil, fmt.Errorf("load cluster CA: %w", err)
	}
	return ParseCA(cert, key)
}

func readKey(path string) ([]byte, error) {
	fi, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if m := fi.Mode().Perm(); m&0o077 != 0 {
		return nil, fmt.Errorf("%s has mode %04o, so other users can read the key; run %s", path, m,
			advice.Shell("chmod 600 %s", path))
	}
	return readPEM(path)
}

// readPEM reads a file in any text encoding, because users copy certificates through editors.
func readPEM(path string) ([]byte, error) {
	text, err := textfile.ReadText(path, textfile.MaxConfig)
	return []byte(text), err
}
