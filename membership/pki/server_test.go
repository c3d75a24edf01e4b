package pki

import (
	"crypto/ecdsa"
	"crypto/x509"
	"slices"
	"testing"
	"time"
)

// TestServerCertificate checks that a server certificate verifies for its hosts, that the hosts do
// not change the node's identity, and that it belongs to one node certificate only.
func TestServerCertificate(t *testing.T) {
	t.Parallel()
	now := time.Now()
	ca, err := NewCA("11111111-2222-3333-4444-555555555555", now)
	if err != nil {
		t.Fatal(err)
	}
	issue := func(role Role, name string) *Files {
		cert, key, err := ca.Issue(role, name, now)
		if err != nil {
			t.Fatal(err)
		}
		f, err := NewFiles(cert, key, EncodeCAs(ca.Cert))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	n1, n2 := issue(Node, "n1"), issue(Node, "n2")
	signed, err := ca.SignServer(n1.Leaf(), []string{"n2", "SAN1.example.", "192.0.2.1", "fe80::1%eth0", "*.example", "a..b", ""})
	if err != nil {
		t.Fatal(err)
	}
	server, err := n1.ServerCertificate(signed)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"192.0.2.1", "fe80::1", "n2", "san1.example"}
	if got := HostsOf(server.Leaf); !slices.Equal(got, want) {
		t.Errorf("the hosts are %v, want %v", got, want)
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	for _, host := range want {
		if _, err := server.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host}); err != nil {
			t.Errorf("%s: %v", host, err)
		}
	}
	chain := []*x509.Certificate{server.Leaf}
	if id, err := n2.Verify(chain, now, Want{Role: Node, Name: "n1"}); err != nil || id != n1.ID {
		t.Errorf("a peer takes the server certificate for %v: %v", id, err)
	}
	if _, err := n2.Verify(chain, now, Want{Role: Node, Name: "n2"}); err == nil {
		t.Error("the host name n2 lets n1 pass as the node n2")
	}

	if _, err := n2.ServerCertificate(signed); err == nil {
		t.Error("n2 accepts the server certificate of n1")
	}
	if _, err := ca.SignServer(issue(Admin, "ann").Leaf(), want); err == nil {
		t.Error("an administrator gets a server certificate")
	}
	next, err := Successor(ca.Cert, now)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := next.SignServer(n1.Leaf(), want); err == nil {
		t.Error("a CA signs for a node certificate of another CA")
	}
	key, err := encodeKey(n1.Cert.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		by *CA
		at time.Time
	}{"renewal": {ca, now.Add(time.Hour)}, "key rotation": {next, now}} {
		cert, err := c.by.SignAgain(n1.Leaf(), c.at)
		if err != nil {
			t.Fatal(err)
		}
		f, err := NewFiles(cert, key, EncodeCAs(next.Cert, ca.Cert))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.ServerCertificate(signed); err == nil {
			t.Errorf("the server certificate is still accepted after a %s", name)
		}
	}
}
