package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Install writes a new certificate for the node's existing key to the PKI directory dir, together
// with the CAs to trust from now on. Concurrent readers must always find a certificate and a
// matching CA, and the workers read the directory for each connection. Therefore cas must include a
// CA that signed the old certificate.
func Install(dir string, cert []byte, cas []*x509.Certificate, now time.Time) (*pki.Files, error) {
	key, err := os.ReadFile(filepath.Join(dir, pki.KeyFile))
	if err != nil {
		return nil, fmt.Errorf("renew the certificate: %w", err)
	}
	text := pki.EncodeCAs(cas...)
	f, err := assemble(dir, cert, key, text)
	if err != nil {
		return nil, fmt.Errorf("renew the certificate: %w", err)
	}
	if !f.Cert.Leaf.NotAfter.After(now) {
		return nil, fmt.Errorf("renew the certificate: the new certificate already expired on %s; "+
			"the clock of the signing node is behind, or the clock of this node is ahead",
			f.Cert.Leaf.NotAfter.UTC().Format(time.DateOnly))
	}

	if err := pki.WriteFile(filepath.Join(dir, pki.CAFile), text, 0o644); err != nil {
		return nil, err
	}
	return f, pki.WriteFile(filepath.Join(dir, pki.CertFile), cert, 0o644)
}

// assemble is like pki.NewFiles, but also loads the CA succession stored in dir.
func assemble(dir string, cert, key, cas []byte) (*pki.Files, error) {
	f, err := pki.NewFiles(cert, key, cas)
	if err != nil {
		return nil, err
	}
	return f, f.LoadSuccession(dir)
}

// SaveSuccession stores the CA succession in dir. It does nothing if succession is empty.
func SaveSuccession(dir string, succession []byte) error {
	if len(succession) == 0 {
		return nil
	}
	return pki.WriteFile(filepath.Join(dir, pki.SuccessionFile), succession, 0o644)
}

// Newest returns cas with the renewed CA certificate ca in front. One older certificate for the
// same key is kept, because join tokens may name it.
func Newest(ca *x509.Certificate, cas []*x509.Certificate) []*x509.Certificate {
	out := []*x509.Certificate{ca}
	same := 0
	for _, c := range cas {
		if sameKey(c, ca) {
			if same++; same > 1 {
				continue
			}
		}
		out = append(out, c)
	}
	return out
}

// Known filters the CA certificates that another node has sent down to those whose key belongs to
// an already trusted CA. A certificate alone never introduces a new CA.
func Known(cas, trusted []*x509.Certificate) (out []*x509.Certificate, err error) {
	for _, c := range cas {
		for _, t := range trusted {
			if sameKey(c, t) {
				out = append(out, c)
				break
			}
		}
	}
	if len(out) == 0 {
		return nil, errors.New("the response contains no CA certificate of this cluster")
	}
	return out, nil
}

func sameKey(a, b *x509.Certificate) bool {
	return string(a.RawSubjectPublicKeyInfo) == string(b.RawSubjectPublicKeyInfo)
}

func authorityPath(dataDir string) string { return filepath.Join(dataDir, "pki", pki.CAKeyFile) }

// HasAuthority reports whether a node has the CA key.
func HasAuthority(dataDir string) bool {
	_, err := os.Stat(authorityPath(dataDir))
	return err == nil
}

// DestroyAuthority destroys the CA key on a node that does not need to sign.
func DestroyAuthority(dataDir string) error { return durable.Wipe(authorityPath(dataDir)) }

// Trust replaces the trusted CAs in dir. One of them must have signed the node's certificate.
func Trust(dir string, cas []*x509.Certificate) (*pki.Files, error) {
	cert, err := os.ReadFile(filepath.Join(dir, pki.CertFile))
	if err != nil {
		return nil, fmt.Errorf("update the trusted CAs: %w", err)
	}
	key, err := os.ReadFile(filepath.Join(dir, pki.KeyFile))
	if err != nil {
		return nil, fmt.Errorf("update the trusted CAs: %w", err)
	}
	text := pki.EncodeCAs(cas...)
	f, err := assemble(dir, cert, key, text)
	if err != nil {
		return nil, fmt.Errorf("update the trusted CAs: %w", err)
	}
	return f, pki.WriteFile(filepath.Join(dir, pki.CAFile), text, 0o644)
}

// TakeAuthority stores the key of the new CA in dir, so that the node signs with it from now on.
func TakeAuthority(dir string, c Change, s *Set) (*pki.CA, error) {
	ca, err := pki.ParseCA([]byte(c.CA), s.Authority)
	if err != nil {
		return nil, err
	}
	return ca, pki.WriteFile(filepath.Join(dir, pki.CAKeyFile), s.Authority, 0o600)
}
