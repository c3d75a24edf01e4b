package netcheck

import (
	"context"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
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
	if err := m.connect(t.Context(), p); err != nil {
		t.Errorf("it listens: %v", err)
	}
	_ = l.Close()
	if err := m.connect(t.Context(), p); err == nil || reason(err) != "connect: connection refused" {
		t.Errorf("nobody listens: %v", err)
	}
}

func TestKnock(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var r row
	if r.recordKnock(knock(t.Context(), l.Addr().String()), 1); r.refuses || r.silent.err != nil {
		t.Errorf("an open port: %+v", r)
	}
	_ = l.Close()
	if r.recordKnock(knock(t.Context(), l.Addr().String()), 1); !r.refuses || r.silent.err != nil {
		t.Errorf("a closed port: %+v", r)
	}
}

// A network has failed only if no port of the node answers, because a firewall rule may affect a single port.
func TestSilentNodes(t *testing.T) {
	silent := func() *row { return &row{purposes: forNetwork, silent: outage{err: context.DeadlineExceeded}} }
	all := &table{rows: map[lease.Port]*row{
		{Node: "n2", What: "raft"}: silent(), {Node: "n2", What: "api"}: silent(),
		{Node: "n3", What: "raft"}: silent(), {Node: "n3", What: "api"}: {purposes: forNetwork},
	}}
	want := []lease.FailedLink{{Node: "n2", Faulty: true, Dead: time.Minute}}
	if got := all.silentNodes(env.Boot(time.Minute)); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
