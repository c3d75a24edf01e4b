package peernet_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/worker/peernet"
)

// Workers accept the current holder of a node name and reject a former holder, whichever side
// connects.
func TestFormerHolders(t *testing.T) {
	t.Parallel()
	ca, err := pki.NewCA("3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	state := &members.State{Members: map[string]*members.Record{}}
	told := func() *members.State { return state }
	node := func(name string) (conf peernet.TLS, key string) {
		cert, secret, err := ca.Issue(pki.Node, name, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		if err := pki.SaveFiles(dir, cert, secret, caPEM); err != nil {
			t.Fatal(err)
		}
		f, err := pki.LoadFiles(dir)
		if err != nil {
			t.Fatal(err)
		}
		return peernet.NewTLS(dir, "test/1", time.Now, told), pki.KeyID(f.Leaf().RawSubjectPublicKeyInfo)
	}
	n1, _ := node("n1")
	before, _ := node("n2")
	now, key := node("n2")
	older, _ := node("n3") // its record has no key
	state.Members["n2"], state.Members["n3"] = &members.Record{Name: "n2", Key: key}, &members.Record{Name: "n3"}

	for _, tc := range []struct {
		name, node string
		conf       peernet.TLS
		ok         bool
	}{
		{"who has the name", "n2", now, true},
		{"who had it before", "n2", before, false},
		{"whose key nobody knows yet", "n3", older, true},
	} {
		for _, calls := range []bool{true, false} {
			server, client := n1.Server, tc.conf.Client("n1")
			if !calls {
				server, client = tc.conf.Server, n1.Client(tc.node)
			}
			err := shake(t, server, client)
			var no *pki.RefusedError
			if tc.ok && err != nil || !tc.ok && (!errors.As(err, &no) || no.Reason != pki.Former) {
				t.Errorf("%s, and calls: %v: %v", tc.name, calls, err)
			}
		}
	}
}

// Several protocols share a port, and each connection reaches the listener of its protocol.
func TestOnePortForSeveralProtocols(t *testing.T) {
	t.Parallel()
	ca, err := pki.NewCA("3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	cert, key, err := ca.Issue(pki.Node, "n1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := pki.SaveFiles(dir, cert, key, caPEM); err != nil {
		t.Fatal(err)
	}
	told := func() *members.State { return &members.State{} }
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.InfoLevel)
	port := peernet.Share(ln, peernet.ServerTLS(dir, time.Now, told, "a/1", "b/1"), zap.New(core))
	defer port.Close()

	for _, alpn := range []string{"b/1", "a/1"} {
		hears := port.Listener(alpn)
		defer hears.Close()
		c, err := tls.Dial("tcp", ln.Addr().String(), peernet.NewTLS(dir, alpn, time.Now, told).Client("n1"))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Write([]byte(alpn)); err != nil {
			t.Fatal(err)
		}
		got, err := hears.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer got.Close()
		b := make([]byte, len(alpn))
		if _, err := io.ReadFull(got, b); err != nil || string(b) != alpn {
			t.Errorf("who hears %s got %q: %v", alpn, b, err)
		}
		if name, err := peernet.Name(got.(*tls.Conn).ConnectionState()); err != nil || name != "n1" {
			t.Errorf("%s was called by %q: %v", alpn, name, err)
		}
	}
	// Port probes are frequent and must not be logged.
	look, err := net.Dial("tcp", ln.Addr().String())
	if err == nil {
		err = look.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tls.Dial("tcp", ln.Addr().String(), peernet.NewTLS(dir, "c/1", time.Now, told).Client("n1")); err == nil {
		t.Error("a protocol that nobody speaks is answered")
	}
	testwait.Until(t, "the refusal is logged", time.Minute, func() bool { return logs.Len() > 0 })
	if logs.Len() != 1 {
		t.Errorf("one caller was refused, and the log says %v", logs.All())
	}
}

// shake performs a handshake and returns the reason why either side refuses the other.
func shake(t *testing.T, server, client *tls.Config) error {
	t.Helper()
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	s, c := tls.Server(a, server), tls.Client(b, client)
	served := make(chan error, 1)
	go func() {
		err := s.Handshake()
		if err == nil {
			_, err = s.Write([]byte("x"))
		}
		served <- err
	}()
	err := c.Handshake()
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if err != nil && !strings.Contains(err.Error(), "remote error") {
		_ = b.Close()
		return fmt.Errorf("%w; the server: %w", err, <-served)
	}
	return <-served
}
