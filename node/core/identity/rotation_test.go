package identity

import (
	"crypto/x509"
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// During a rotation every node is in the current phase or the previous one, and such nodes can
// communicate. Nodes that are two phases apart cannot, so no phase can be omitted.
func TestAdjacentPhasesAreCompatible(t *testing.T) {
	t.Parallel()
	old := newCA(t)
	c, s, err := Begin(Change{}, old.Cert, t0)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Check(&s, true); err != nil {
		t.Fatal(err)
	}
	next, err := pki.ParseCA([]byte(c.CA), s.Authority)
	if err != nil {
		t.Fatal(err)
	}
	// node returns the files of a node that has completed the phases up to upTo.
	node := func(name string, upTo Phase) *pki.Files {
		t.Helper()
		by, trusted := old, []*x509.Certificate{old.Cert}
		for _, p := range []Phase{Spread, Use, Done} {
			if upTo == "" {
				break
			}
			c.Phase = p
			var err error
			if trusted, err = c.Trusted(trusted); err != nil {
				t.Fatal(err)
			}
			if p == Use {
				by = next
			}
			if p == upTo {
				break
			}
		}
		cert, key, err := by.Issue(pki.Node, name, t0)
		if err != nil {
			t.Fatal(err)
		}
		f, err := pki.NewFiles(cert, key, pki.EncodeCAs(trusted...))
		if err != nil {
			t.Fatalf("%s after %q: %v", name, upTo, err)
		}
		return f
	}
	order := []Phase{"", Spread, Use, Done}
	for i, a := range order {
		for j, b := range order {
			x, y := node("n1", a), node("n2", b)
			_, err1 := x.Verify([]*x509.Certificate{y.Leaf()}, t0, pki.Want{})
			_, err2 := y.Verify([]*x509.Certificate{x.Leaf()}, t0, pki.Want{})
			apart := max(i-j, j-i)
			if ok := err1 == nil && err2 == nil; ok != (apart < 2) {
				t.Errorf("after %q and after %q: %v, %v", a, b, err1, err2)
			}
		}
	}

	// The files are consistent at each step, for readers that load the directory for each
	// connection.
	dir := pkiDir(t, old)
	for _, p := range []Phase{Spread, Use} {
		c.Phase = p
		f, err := pki.LoadFiles(dir)
		if err != nil {
			t.Fatal(err)
		}
		trusted, err := c.Trusted(f.CAs())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Trust(dir, trusted); err != nil {
			t.Fatalf("%s: %v", p, err)
		}
	}
	c.Phase = Done
	if trusted, err := c.Trusted([]*x509.Certificate{next.Cert, old.Cert}); err != nil {
		t.Fatal(err)
	} else if _, err := Trust(dir, trusted); err == nil {
		t.Error("a node that has no new certificate gave the old authority up")
	}
}

// Only the keys that the Raft log identifies are accepted, and the log does not reveal them.
func TestCheckOfKeys(t *testing.T) {
	t.Parallel()
	ca := newCA(t)
	c, s, err := Begin(Change{Number: 4}, ca.Cert, t0)
	if err != nil {
		t.Fatal(err)
	}
	if c.Number != 5 || c.Phase != Spread || !c.Open() {
		t.Errorf("%+v", c)
	}
	text, err := c.Text()
	if err != nil {
		t.Fatal(err)
	}
	b, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	var secrets map[string]any
	if err := json.Unmarshal(b, &secrets); err != nil {
		t.Fatal(err)
	}
	for _, k := range []string{"gossip", "sealing", "authority"} {
		if v, _ := secrets[k].(string); len(v) < 40 || strings.Contains(text, v) {
			t.Errorf("%s stands in the log", k)
		}
	}
	if got, err := ParseChange(text); err != nil || got.Check(&s, true) != nil {
		t.Errorf("%+v, %v", got, err)
	}

	_, other, err := Begin(Change{Number: 4}, ca.Cert, t0)
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(s *Set){
		"of another change":   func(s *Set) { s.Number++ },
		"another gossip key":  func(s *Set) { s.Gossip = other.Gossip },
		"another sealing key": func(s *Set) { s.Sealing = other.Sealing },
		"another authority":   func(s *Set) { s.Authority = other.Authority },
	} {
		bad := s
		if change(&bad); c.Check(&bad, true) == nil {
			t.Errorf("took keys: %s", name)
		}
	}
	s.Authority = nil
	if err := c.Check(&s, false); err != nil {
		t.Errorf("a witness gets no authority's key: %v", err)
	}
	if c.Check(&s, true) == nil {
		t.Error("a node that signs took keys without the authority's: it could not sign any more")
	}
}

// A rotation waits for every member. A node that was excluded and has rejoined counts as a new
// node.
func TestTakesPart(t *testing.T) {
	t.Parallel()
	c := Change{Without: map[string]int{"n3": 3}}
	for _, x := range []struct {
		r    members.Record
		want bool
	}{
		{members.Record{Name: "n1", Index: 1, Status: members.Member}, true},
		{members.Record{Name: "n2", Index: 2, Status: members.Fenced}, true},
		{members.Record{Name: "n3", Index: 3, Status: members.Fenced}, false},
		{members.Record{Name: "n3", Index: 4, Status: members.Member}, true},
		{members.Record{Name: "n4", Index: 5, Status: members.Left}, false},
	} {
		if got := c.TakesPart(&x.r); got != x.want {
			t.Errorf("%s %d %s: %v", x.r.Name, x.r.Index, x.r.Status, got)
		}
	}
}

// The CA key may be replaced before or after its certificate moves to the front. The CA can be
// loaded in both cases.
func TestTakeAuthority(t *testing.T) {
	t.Parallel()
	ca := newCA(t)
	c, s, err := Begin(Change{}, ca.Cert, t0)
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "pki")
	if err := ca.Save(dir); err != nil {
		t.Fatal(err)
	}
	next, err := c.Authority()
	if err != nil {
		t.Fatal(err)
	}
	if err := pki.WriteFile(filepath.Join(dir, pki.CAFile), pki.EncodeCAs(ca.Cert, next), 0o644); err != nil {
		t.Fatal(err)
	}
	if got, err := pki.LoadCA(dir); err != nil || !got.Cert.Equal(ca.Cert) {
		t.Errorf("before: %v", err)
	}
	if _, err := TakeAuthority(dir, c, &s); err != nil {
		t.Fatal(err)
	}
	if got, err := pki.LoadCA(dir); err != nil || !got.Cert.Equal(next) {
		t.Errorf("after: %v", err)
	}
	if next.NotAfter.Before(t0.Add(pki.CALifetime - time.Hour)) {
		t.Errorf("the new authority ends %v", next.NotAfter)
	}
}
