package pki

import (
	"crypto/x509"
	"testing"
	"time"
)

// generation is the authority of a cluster after some key rotations, and a node that has its keys.
type generation struct {
	ca   *CA
	node *Files
}

func (g generation) rotate(t *testing.T) generation {
	t.Helper()
	next, err := Successor(g.ca.Cert, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	succession, err := g.ca.Succeed(g.node.Succession(), next.Cert)
	if err != nil {
		t.Fatal(err)
	}
	node := issue(t, next, Node, "n1")
	if err := node.WithSuccession(succession); err != nil {
		t.Fatal(err)
	}
	return generation{next, node}
}

// presented returns the chain that the node sends in a handshake.
func (g generation) presented(t *testing.T) (chain []*x509.Certificate) {
	t.Helper()
	for _, der := range g.node.Cert.Certificate {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		chain = append(chain, c)
	}
	return chain
}

func TestSuccession(t *testing.T) {
	t.Parallel()
	start := func() generation {
		ca := newCA(t, "11111111-1111-1111-1111-111111111111")
		return generation{ca, issue(t, ca, Node, "n1")}
	}
	first := start()
	second := first.rotate(t)
	third, sibling := second.rotate(t), first.rotate(t)
	// An impostor has the cluster's UUID and its public certificates, but none of its keys.
	impostor := start().rotate(t)
	if err := impostor.node.WithSuccession(third.node.Succession()); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		older, newer generation
		want         bool
	}{
		"one rotation":    {first, second, true},
		"two rotations":   {first, third, true},
		"from the middle": {second, third, true},
		"backwards":       {third, first, false},
		"the same keys":   {second, second, false},
		"both rotated":    {second, sibling, false},
		"another key":     {first, impostor, false},
	} {
		if _, got := c.older.node.Successor(c.newer.presented(t)); got != c.want {
			t.Errorf("%s: Successor reports %v", name, got)
		}
		if _, got := c.newer.node.Retired(c.older.node.Leaf()); got != c.want && c.newer != impostor {
			t.Errorf("%s: Retired reports %v", name, got)
		}
		if _, err := c.older.node.Verify(c.newer.presented(t), time.Now(), Want{}); (err == nil) != (c.older == c.newer) {
			t.Errorf("%s: Verify returns %v", name, err)
		}
	}
}

// A succession keeps its newest links when it reaches its limit.
func TestSuccessionIsLimited(t *testing.T) {
	t.Parallel()
	ca := newCA(t, "11111111-1111-1111-1111-111111111111")
	all := []generation{{ca, issue(t, ca, Node, "n1")}}
	for range maxSuccession + 2 {
		all = append(all, all[len(all)-1].rotate(t))
	}
	last := all[len(all)-1]
	if n := len(last.node.succession); n != maxSuccession {
		t.Errorf("the succession has %d certificates", n)
	}
	if _, ok := all[len(all)-maxSuccession].node.Successor(last.presented(t)); !ok {
		t.Error("a node with keys from within the succession does not recognize the newest ones")
	}
}
