package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"testing"
	"time"
)

func reasonOf(err error) Reason {
	var r *RefusedError
	if errors.As(err, &r) {
		return r.Reason
	}
	return ""
}

// An expired certificate is accepted only for its renewal, and only if it was once valid.
func TestExpiredCertificate(t *testing.T) {
	t.Parallel()
	a, other := newCA(t, uuidA), newCA(t, uuidA)
	n1, n2, forged := issue(t, a, Node, "n1"), issue(t, a, Node, "n2"), issue(t, other, Node, "n2")
	late := t0.Add(LeafLifetime + 24*time.Hour)
	for _, c := range []struct {
		name string
		of   *Files
		want Want
		why  Reason
	}{
		{"for anything", n2, Want{}, Expired},
		{"to be renewed", n2, Want{Ended: true}, ""},
		{"of another authority", forged, Want{Ended: true}, Expired},
		{"in another role", n2, Want{Ended: true, Role: Admin}, WrongRole},
	} {
		if id, err := n1.Verify(chain(c.of), late, c.want); reasonOf(err) != c.why || c.why == "" && id.Name != "n2" {
			t.Errorf("%s: %v, %v; want %q", c.name, id, err, c.why)
		}
	}
	if _, err := n1.Verify(chain(forged), late, Want{Ended: true}); err == nil {
		t.Error("took an ended certificate that another authority had signed")
	}
}

// The renewed certificate has the same key, and an existing TLS configuration presents it.
func TestSignAgain(t *testing.T) {
	t.Parallel()
	ca := newCA(t, uuidA)
	certPEM, keyPEM, err := ca.Issue(Node, "n2", t0)
	if err != nil {
		t.Fatal(err)
	}
	f, err := NewFiles(certPEM, keyPEM, EncodeCAs(ca.Cert))
	if err != nil {
		t.Fatal(err)
	}
	third := t0.Add(LeafLifetime * 2 / 3)
	if f.Due(third.Add(-time.Hour)) || !f.Due(third.Add(time.Hour)) {
		t.Error("it is due when a third of its life is left")
	}
	if f.Due(t0.AddDate(-40, 0, 0)) {
		t.Error("a clock from before the cluster was made says that it is due")
	}

	client := f.ClientTLS(func() time.Time { return third }, Want{})
	again, err := ca.SignAgain(f.Leaf(), third)
	if err != nil {
		t.Fatal(err)
	}
	n, err := NewFiles(again, keyPEM, EncodeCAs(ca.Cert))
	if err != nil {
		t.Fatal(err)
	}
	f.Replace(n)
	got, err := client.GetClientCertificate(nil)
	if err != nil || got.Leaf != n.Cert.Leaf || f.Due(third) {
		t.Errorf("presents what ends on %v, %v", got.Leaf.NotAfter, err)
	}
	// A new client receives the new certificate, even from a server that was configured earlier.
	before, err := NewFiles(certPEM, keyPEM, EncodeCAs(ca.Cert))
	if err != nil {
		t.Fatal(err)
	}
	server := before.StrictServerTLS(func() time.Time { return third }, Want{}, false, nil)
	before.Replace(n)
	var shown *x509.Certificate
	dial := issue(t, ca, Node, "n1").ClientTLS(func() time.Time { return t0 }, Want{Name: "n2"})
	check := dial.VerifyConnection
	dial.VerifyConnection = func(cs tls.ConnectionState) error {
		shown = cs.PeerCertificates[0]
		return check(cs)
	}
	if serr, cerr := handshake(t, server, dial); serr != nil || cerr != nil || !shown.Equal(n.Leaf()) {
		t.Errorf("server %v, client %v", serr, cerr)
	}
	// A node whose clock is behind still accepts the new certificate.
	if id, err := issue(t, ca, Node, "n1").Verify(chain(n), t0, Want{Name: "n2"}); err != nil {
		t.Errorf("%v: %v", id, err)
	}
}

// Each node renews the CA independently while it is running. A token from one node must still be
// accepted by all.
func TestNodesRenewAlike(t *testing.T) {
	t.Parallel()
	ca := newCA(t, uuidA)
	for round := range 3 {
		due := ca.Cert.NotAfter.Add(-CALifetime / 3).Add(time.Hour)
		first, err := ca.Renew(due)
		if err != nil {
			t.Fatal(err)
		}
		late, err := ca.Renew(ca.Cert.NotAfter.Add(30 * 24 * time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		if Hash(first.Cert) != Hash(late.Cert) {
			t.Fatalf("round %d: two nodes have different certificates of one authority", round)
		}
		if CADue(first.Cert, due) || Hash(first.Cert) == Hash(ca.Cert) || first.Cert.SerialNumber.Cmp(ca.Cert.SerialNumber) == 0 {
			t.Errorf("round %d: it is not renewed: ends %v", round, first.Cert.NotAfter)
		}
		ca = first
	}
	if long, err := ca.Renew(ca.Cert.NotAfter.Add(50 * 365 * 24 * time.Hour)); err != nil ||
		CADue(long.Cert, ca.Cert.NotAfter.Add(50*365*24*time.Hour)) {
		t.Errorf("a cluster that was off for 50 years: %v", err)
	}
}

// A renewed CA is the same authority, whichever of its certificates a node has. A successor is a
// different authority.
func TestRenewedAuthority(t *testing.T) {
	t.Parallel()
	ca := newCA(t, uuidA)
	late := t0.Add(CALifetime - time.Hour)
	if !CADue(ca.Cert, late) || CADue(ca.Cert, t0) {
		t.Error("it is due when a third of its life is left")
	}
	more, err := ca.Renew(late)
	if err != nil {
		t.Fatal(err)
	}
	next, err := Successor(ca.Cert, late)
	if err != nil {
		t.Fatal(err)
	}
	files := func(by *CA, name string, cas ...*x509.Certificate) *Files {
		t.Helper()
		cert, key, err := by.Issue(Node, name, late)
		if err != nil {
			t.Fatal(err)
		}
		f, err := NewFiles(cert, key, EncodeCAs(cas...))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	old, renewed := files(ca, "n1", ca.Cert), files(more, "n2", more.Cert, ca.Cert)
	for _, x := range [][2]*Files{{old, renewed}, {renewed, old}} {
		if _, err := x[0].Verify(chain(x[1]), late, Want{}); err != nil {
			t.Errorf("%s refuses %s: %v", x[0].ID.Name, x[1].ID.Name, err)
		}
	}
	if _, err := renewed.Verify(chain(old), late.Add(2*time.Hour), Want{}); err != nil {
		t.Errorf("after the end of the old certificate: %v", err)
	}

	other := files(next, "n3", next.Cert)
	if _, err := old.Verify(chain(other), late, Want{}); reasonOf(err) != Untrusted {
		t.Errorf("an authority that it does not know: %v", err)
	}
	both := files(ca, "n4", ca.Cert, next.Cert)
	for _, f := range []*Files{old, other} {
		if _, err := both.Verify(chain(f), late, Want{}); err != nil {
			t.Errorf("during a change it refuses %s: %v", f.ID.Name, err)
		}
	}
	// ParseCA finds the key's certificate at any position.
	_, key, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := ParseCA(EncodeCAs(next.Cert, ca.Cert), key); err != nil ||
		got.Cert.SerialNumber.Cmp(ca.Cert.SerialNumber) != 0 {
		t.Errorf("%v", err)
	}
}
