package isns

import (
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func observedServer() (*server, *env.Manual, *observer.ObservedLogs) {
	core, logs := observer.New(zap.WarnLevel)
	clock := env.NewManual(0)
	s := &server{}
	s.Log, s.Clock = zap.New(core), clock
	return s, clock, logs
}

// A refused registration is logged once a minute, even after another refusal for the same host.
func TestRefusalsAreLogged(t *testing.T) {
	t.Parallel()
	s, clock, logs := observedServer()
	from, registration := netip.MustParseAddr("192.0.2.1"), &wire.Message{Function: wire.DevAttrReg}
	s.logRefusal(from, &wire.Message{Function: wire.SCNReg}, "other request")
	s.logRefusal(from, registration, "first")
	s.logRefusal(from, registration, "too soon")
	clock.Step(time.Minute)
	s.logRefusal(from, registration, "a minute later")
	var got []any
	for _, e := range logs.All() {
		got = append(got, e.ContextMap()["why"])
	}
	if want := []any{"other request", "first", "a minute later"}; !slices.Equal(got, want) {
		t.Errorf("logged %q, want %q", got, want)
	}
}

func TestUndecodableRequestIsLogged(t *testing.T) {
	t.Parallel()
	s, _, logs := observedServer()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- (&isns.Server{Undecodable: s.logUndecodable}).Serve(ctx, ln) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()

	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	request := (&wire.Message{Function: wire.DevAttrReg, Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:a")}}).Append(nil)
	request[19] += 4 // The attribute is now longer than the message.
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 16)); err != nil {
		t.Fatal(err)
	}
	if logs.FilterMessage("iSNS request refused").Len() != 1 {
		t.Errorf("logged %v, want one refusal", logs.All())
	}
}
