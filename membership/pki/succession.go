package pki

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// A succession links the authorities that a cluster has had, oldest first. Its first certificate is
// that of the oldest authority. Each further certificate certifies the key of the next authority
// and is signed by the previous authority. A node sends the succession after its own chain in every
// handshake. A node that missed a key rotation can then distinguish a later authority of its own
// cluster from an impostor (SAFETY §6.14). A succession never makes a certificate trusted.

// SuccessionFile is the name of the file in a PKI directory that stores the succession.
const SuccessionFile = "succession.crt"

// maxSuccession limits the certificates of a succession, and with them the size of a handshake.
const maxSuccession = 32

// Succeed returns succession, which is PEM and may be empty, with a link from ca to next.
func (ca *CA) Succeed(succession []byte, next *x509.Certificate) ([]byte, error) {
	chain, err := parseSuccession(succession)
	if err != nil {
		return nil, err
	}
	// A restarted rotation leaves a link to an authority that was never used.
	own := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return ca.key.PublicKey.Equal(c.PublicKey) })
	chain = chain[:own+1]
	if own < 0 {
		chain = []*x509.Certificate{ca.Cert}
	}

	template := *next
	template.AuthorityKeyId = nil
	if template.SerialNumber, err = serial(); err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &template, ca.Cert, next.PublicKey, ca.key)
	if err != nil {
		return nil, fmt.Errorf("cross-sign the next CA: %w", err)
	}
	chain = chain[max(0, len(chain)-maxSuccession+1):]
	return append(EncodeCAs(chain...), encodePEM("CERTIFICATE", der)...), nil
}

func parseSuccession(succession []byte) ([]*x509.Certificate, error) {
	if len(succession) == 0 {
		return nil, nil
	}
	return ParseCAs(succession)
}

// WithSuccession makes f present succession, which is PEM and may be empty. Call it before other
// goroutines use f.
func (f *Files) WithSuccession(succession []byte) error {
	chain, err := parseSuccession(succession)
	if err != nil {
		return fmt.Errorf("read the chain of successive CAs: %w", err)
	}
	f.succession = chain
	for _, c := range chain {
		f.Cert.Certificate = append(f.Cert.Certificate, c.Raw)
	}
	return nil
}

// LoadSuccession is WithSuccession with the file in dir, if there is one.
func (f *Files) LoadSuccession(dir string) error {
	b, err := os.ReadFile(filepath.Join(dir, SuccessionFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the chain of successive CAs: %w", err)
	}
	return f.WithSuccession(b)
}

// Succession returns the succession that f presents, as PEM.
func (f *Files) Succession() []byte { return EncodeCAs(f.Now().succession...) }

// Retired returns the identity in a node's certificate that an earlier authority of the cluster
// has signed. Its holder once belonged to the cluster, but its key may have been stolen since.
func (f *Files) Retired(leaf *x509.Certificate) (Identity, bool) {
	f = f.Now()
	id, ok := f.nodeOfCluster(leaf)
	return id, ok && len(f.succession) > 0 && signedBy(leaf, f.succession[:len(f.succession)-1]) == nil
}

// Successor returns the identity in a node's certificate that a later authority of the cluster has
// signed. The chain must link that authority to one that f trusts.
func (f *Files) Successor(chain []*x509.Certificate) (Identity, bool) {
	if len(chain) == 0 || len(chain) > 2*maxSuccession {
		return Identity{}, false
	}
	id, ok := f.nodeOfCluster(chain[0])
	if !ok {
		return id, false
	}
	// The succession is in order, so one pass finds every link. CheckSignatureFrom accepts only
	// an authority as the signer, so a node cannot extend the succession with its own key.
	linked := f.CAs()
	trusted := len(linked)
	for _, c := range chain[1:] {
		if signedBy(c, linked) == nil {
			linked = append(linked, c)
		}
	}
	return id, len(linked) > trusted && signedBy(chain[0], linked[trusted:]) == nil &&
		signedBy(chain[0], linked[:trusted]) != nil
}

func (f *Files) nodeOfCluster(leaf *x509.Certificate) (Identity, bool) {
	id, err := IdentityOf(leaf)
	return id, err == nil && id.Role == Node && id.Cluster == f.ID.Cluster
}
