package control

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
)

// A member whose certificate has expired gets a new one for the same key. The expired certificate
// is not accepted for other requests.
func TestCertificateRenewalAfterDowntime(t *testing.T) {
	t.Parallel()
	ca := callersCA(t)
	m := callersMember(t, ca, "n1")
	m.d.cfg.DataDir, m.d.events = t.TempDir(), newEvents()
	m.base = newBase(m)
	if err := ca.Save(pkiDir(m.d.cfg)); err != nil {
		t.Fatal(err)
	}
	rt := httpapi.NewRouter(m.auth.authorizeRequest)
	rt.OnLeader = m.onLeader
	m.keys = newKeys(m)
	m.keys.Routes(rt)
	httpapi.Direct(rt, routeReadIndex, func(context.Context, api.Principal, api.None) (readIndexReply, error) {
		return readIndexReply{}, nil
	})

	old := func(by *pki.CA, name string) *pki.Files {
		t.Helper()
		cert, key, err := by.Issue(pki.Node, name, time.Now().AddDate(-6, 0, 0))
		if err != nil {
			t.Fatal(err)
		}
		f, err := pki.NewFiles(cert, key, pki.EncodeCAs(by.Cert))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	for _, x := range []struct {
		name string
		c    callersCall
		ok   bool
	}{
		{"a member", callersCall{files: old(ca, "n2"), inc: 2}, true},
		{"one that was evicted meanwhile", callersCall{files: old(ca, "n3"), inc: 3}, true},
		{"an earlier life of a node", callersCall{files: old(ca, "n2"), inc: 1}, false},
		{"a removed node", callersCall{files: old(ca, "n9"), inc: 1}, false},
		{"a member, by another authority", callersCall{files: old(callersCA(t), "n2"), inc: 2}, false},
	} {
		w := httptest.NewRecorder()
		rt.ServeHTTP(w, x.c.request(api.Route{Method: "POST", Path: keyring.PathCertificate}, strings.NewReader("{}")))
		var got struct{ Cert string }
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
			t.Fatal(err)
		}
		if (w.Code == http.StatusOK) != x.ok || (got.Cert != "") != x.ok {
			t.Errorf("%s: %d %s", x.name, w.Code, w.Body)
			continue
		}
		if x.ok {
			b, _ := pem.Decode([]byte(got.Cert))
			leaf, err := x509.ParseCertificate(b.Bytes)
			if err != nil {
				t.Fatal(err)
			}
			if id, err := m.files.Verify([]*x509.Certificate{leaf}, time.Now(), pki.Want{}); err != nil ||
				id.Name != x.c.files.ID.Name ||
				!bytes.Equal(leaf.RawSubjectPublicKeyInfo, x.c.files.Leaf().RawSubjectPublicKeyInfo) {
				t.Errorf("%s got a certificate of %v: %v", x.name, id, err)
			}
		}
		w = httptest.NewRecorder()
		rt.ServeHTTP(w, x.c.request(api.Route{Method: "GET", Path: pathReadIndex}, nil))
		if w.Code != api.CodeDenied.HTTP() {
			t.Errorf("%s is heard with an old certificate: %d %s", x.name, w.Code, w.Body)
		}
	}
}
