package users

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// The files in data_dir/web.
const (
	selfSignedFile = "self-signed.pem"  // the certificate and its key
	selectionFile  = "certificate.json" // an api.WebCertificateSet
)

const (
	// selfSignedLife is below 825 days, which is the most that Apple's systems accept.
	selfSignedLife = 800 * 24 * time.Hour
	renewBefore    = 30 * 24 * time.Hour
	maxPEM         = 32 << 10 // bytes
	// expiryWarning is how long before its expiry status mentions a certificate, at most.
	expiryWarning = 14 * 24 * time.Hour
	// longestRead is how long the store waits for a selected file.
	longestRead = 5 * time.Second
)

// keyPair is a valid certificate chain and its key.
type keyPair struct {
	cert, key []byte // PEM
	leaf      *x509.Certificate
	file      string // empty for a self-signed certificate
}

func parseKeyPair(cert, key []byte) (*keyPair, error) {
	parsed, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}
	return &keyPair{cert: cert, key: key, leaf: parsed.Leaf}, nil
}

func (p *keyPair) describe() api.WebCertificate {
	return api.WebCertificate{Expires: p.leaf.NotAfter.UTC(), File: p.file,
		Fingerprint: strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(p.leaf.Raw)), " ", ":")}
}

// overdue returns the time by which the certificate should have been renewed. ACME clients renew a
// certificate when a third of its lifetime is left, which may be only two days.
func (p *keyPair) overdue() time.Time {
	return p.leaf.NotAfter.Add(-min(expiryWarning, p.leaf.NotAfter.Sub(p.leaf.NotBefore)/6)).UTC()
}

// certificateStore provides the TLS certificate of this node's console. It is never signed by the
// cluster's authority, because nobody should make a browser trust that authority.
type certificateStore struct {
	dataDir string
	read    func(path string) ([]byte, error) // reads a selected file
	reads   singleflight.Group

	mu         sync.Mutex
	selfSigned *keyPair
	selected   *keyPair // the last valid contents of the selected files
}

func (s *certificateStore) path(file string) string { return filepath.Join(s.dataDir, "web", file) }

func (s *certificateStore) write(file string, contents []byte) error {
	if err := os.MkdirAll(s.path(""), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(s.path(file), contents, 0o600)
}

// current returns the certificate to serve. While the selected files are invalid, for example in
// the middle of a renewal, it returns the previous certificate or a self-signed one.
func (s *certificateStore) current(ctx context.Context, hosts []string, now time.Time) (*keyPair, api.WebCertificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	problem := s.reloadSelected(ctx)
	pair := s.selected
	if pair == nil {
		if err := s.renewSelfSigned(hosts, now); err != nil {
			return nil, api.WebCertificate{}, fmt.Errorf("create a self-signed certificate: %w", err)
		}
		pair = s.selfSigned
	}
	about := pair.describe()
	if problem != nil {
		about.Error = problem.Error()
	}
	return pair, about, nil
}

func (s *certificateStore) reloadSelected(ctx context.Context) error {
	text, err := os.ReadFile(s.path(selectionFile))
	var files api.WebCertificateSet
	if err == nil {
		err = json.Unmarshal(text, &files)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read %s: %w", s.path(selectionFile), err)
	}
	if files.CertFile == "" {
		s.selected = nil
		return nil
	}
	pair, err := s.load(ctx, files)
	if err == nil {
		s.selected = pair
	}
	return err
}

// readSelected reads a selected file, but does not wait for long. The file may be on a shared
// filesystem that is blocked until a tiebreak ends, and a tiebreak waits for this feature to stop.
func (s *certificateStore) readSelected(ctx context.Context, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, longestRead)
	defer cancel()
	select {
	case result := <-s.reads.DoChan(path, func() (any, error) { return s.read(path) }):
		contents, _ := result.Val.([]byte)
		return contents, result.Err
	case <-ctx.Done():
		return nil, fmt.Errorf("read %s: the filesystem does not respond", path)
	}
}

// load reads and validates the files.
func (s *certificateStore) load(ctx context.Context, files api.WebCertificateSet) (*keyPair, error) {
	cert, err := s.readSelected(ctx, files.CertFile)
	if err != nil {
		return nil, err
	}
	key, err := s.readSelected(ctx, files.KeyFile)
	if err != nil {
		return nil, err
	}
	if old := s.selected; old != nil && old.file == files.CertFile && bytes.Equal(old.cert, cert) && bytes.Equal(old.key, key) {
		return old, nil
	}
	pair, err := parseKeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("load %s and %s: %w", files.CertFile, files.KeyFile, err)
	}
	clusterKeys, _ := filepath.Glob(filepath.Join(s.dataDir, "pki", "*.key")) // the pattern is valid
	for _, file := range clusterKeys {
		if other, err := readPEM(file); err == nil {
			if _, err := tls.X509KeyPair(cert, other); err == nil {
				return nil,
					fmt.Errorf("load %s: this is one of the cluster's keys, which the web worker must not have", files.KeyFile)
			}
		}
	}
	pair.file = files.CertFile
	return pair, nil
}

// readPEM reads a small regular file. It does not block if the path names a pipe or a device.
func readPEM(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() || info.Size() > maxPEM {
		return nil, fmt.Errorf("read %s: must be a regular file of at most %d KiB", path, maxPEM>>10)
	}
	return io.ReadAll(io.LimitReader(f, maxPEM))
}

// renewSelfSigned keeps the self-signed certificate for as long as it is valid for all hosts,
// because each new certificate makes every browser warn again.
func (s *certificateStore) renewSelfSigned(hosts []string, now time.Time) error {
	if s.selfSigned == nil {
		if stored, err := readPEM(s.path(selfSignedFile)); err == nil {
			s.selfSigned, _ = parseKeyPair(stored, stored) // a damaged file is replaced
		}
	}
	if p := s.selfSigned; p != nil && now.After(p.leaf.NotBefore) && p.leaf.NotAfter.Sub(now) > renewBefore &&
		!slices.ContainsFunc(hosts, func(h string) bool { return p.leaf.VerifyHostname(h) != nil }) {
		return nil
	}
	both, err := selfSign(hosts, now)
	if err != nil {
		return err
	}
	pair, err := parseKeyPair(both, both)
	if err != nil {
		return err
	}
	if err := s.write(selfSignedFile, both); err != nil {
		return err
	}
	s.selfSigned = pair
	return nil
}

// selfSign returns a new certificate for hosts and its key, as PEM.
func selfSign(hosts []string, now time.Time) ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "Blockhouse web console"},
		NotBefore: now.Add(-24 * time.Hour), NotAfter: now.Add(selfSignedLife), BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...), nil
}

// selectFiles validates the files and stores their paths.
func (s *certificateStore) selectFiles(ctx context.Context, files api.WebCertificateSet, now time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if files != (api.WebCertificateSet{}) {
		if !filepath.IsAbs(files.CertFile) || !filepath.IsAbs(files.KeyFile) {
			return api.Errorf(api.CodeUsage, "", "the paths of the certificate and of the key must both be absolute")
		}
		pair, err := s.load(ctx, files)
		if err != nil {
			return api.Errorf(api.CodeUsage, "", "%v", err)
		}
		if now.After(pair.leaf.NotAfter) {
			return api.Errorf(api.CodeUsage, "", "the certificate in %s expired on %s", files.CertFile,
				pair.leaf.NotAfter.UTC().Format(time.RFC3339))
		}
	}
	text, err := json.Marshal(files)
	if err != nil {
		return err
	}
	return s.write(selectionFile, text)
}

func (u *Users) certificateSet(ctx context.Context, _ api.Principal, q api.WebCertificateSet) (api.WebCertificate, error) {
	if u.Config.WebAddr() == "" {
		return api.WebCertificate{}, api.Errorf(api.CodeRefused, "clusteradm web status",
			"%s never serves the web console, because it is a witness or listen.web is off", u.Self().Node)
	}
	if err := u.certificates.selectFiles(ctx, q, u.now()); err != nil {
		return api.WebCertificate{}, err
	}
	own, _ := u.hosts()
	_, about, err := u.certificates.current(ctx, own, u.now())
	return about, err
}
