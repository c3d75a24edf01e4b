package identity

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/pki"
)

const cluster = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"

var t0 = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// pkiDir returns a new PKI directory of a node.
func pkiDir(t *testing.T, ca *pki.CA) string {
	t.Helper()
	dir := t.TempDir()
	cert, key, err := ca.Issue(pki.Node, "n1", t0)
	if err != nil {
		t.Fatal(err)
	}
	if err := pki.SaveFiles(dir, cert, key, pki.EncodeCAs(ca.Cert)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func newCA(t *testing.T) *pki.CA {
	t.Helper()
	ca, err := pki.NewCA(cluster, t0)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

func TestInstall(t *testing.T) {
	t.Parallel()
	ca := newCA(t)
	dir := pkiDir(t, ca)
	old, err := pki.LoadFiles(dir)
	if err != nil {
		t.Fatal(err)
	}
	late := t0.Add(pki.LeafLifetime + time.Hour)
	again := func(at time.Time) []byte {
		t.Helper()
		b, err := ca.SignAgain(old.Leaf(), at)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	// The signer's clock is behind, so one expired certificate would replace another.
	if _, err := Install(dir, again(t0), []*x509.Certificate{ca.Cert}, late); err == nil {
		t.Error("took a certificate that has ended")
	}
	if _, err := Install(dir, again(late), []*x509.Certificate{newCA(t).Cert}, late); err == nil {
		t.Error("took a certificate that its authority has not signed")
	}
	if f, err := pki.LoadFiles(dir); err != nil || !f.Leaf().Equal(old.Leaf()) {
		t.Errorf("what was refused has changed something: %v", err)
	}

	f, err := Install(dir, again(late), []*x509.Certificate{ca.Cert}, late)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := pki.LoadFiles(dir); err != nil || !got.Leaf().Equal(f.Leaf()) || got.Due(late) {
		t.Errorf("on disk: %v", err)
	}
}

// Another node cannot introduce a CA that is not already trusted.
func TestKnown(t *testing.T) {
	t.Parallel()
	ca, other := newCA(t), newCA(t)
	more, err := ca.Renew(t0.Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	mine := []*x509.Certificate{ca.Cert}
	if got, err := Known([]*x509.Certificate{other.Cert, more.Cert}, mine); err != nil || len(got) != 1 ||
		!got[0].Equal(more.Cert) {
		t.Errorf("%v, %v", got, err)
	}
	if got, err := Known([]*x509.Certificate{other.Cert}, mine); err == nil {
		t.Errorf("took %v", got)
	}

	if got := Newest(more.Cert, []*x509.Certificate{ca.Cert, ca.Cert, other.Cert}); len(got) != 3 ||
		!got[0].Equal(more.Cert) || !got[2].Equal(other.Cert) {
		t.Errorf("%d certificates are kept", len(got))
	}
}

func TestDestroyAuthority(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	if HasAuthority(data) {
		t.Error("found a key in an empty folder")
	}
	if err := newCA(t).Save(filepath.Join(data, "pki")); err != nil {
		t.Fatal(err)
	}
	if !HasAuthority(data) {
		t.Fatal("it is there")
	}
	if err := DestroyAuthority(data); err != nil || HasAuthority(data) {
		t.Errorf("still there: %v", err)
	}
	if _, err := os.Stat(filepath.Join(data, "pki", pki.CAFile)); err != nil {
		t.Errorf("its certificate is needed: %v", err)
	}
}
