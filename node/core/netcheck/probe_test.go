package netcheck

import (
	"net"
	"testing"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// TestPortsAreProbed checks that a probe succeeds on a listening port and reports the reason for a
// closed one.
func TestPortsAreProbed(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &Checker{}
	p := lease.Port{Node: "n2", What: "replica", Address: l.Addr().String()}
	if err := m.probe(t.Context(), p); err != nil {
		t.Errorf("it listens: %v", err)
	}
	_ = l.Close()
	if err := m.probe(t.Context(), p); err == nil || reason(err) != "connect: connection refused" {
		t.Errorf("nobody listens: %v", err)
	}
	if got := portFrom(portKey(p)); got != p {
		t.Errorf("%+v became %+v", p, got)
	}
}
