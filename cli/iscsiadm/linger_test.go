package iscsiadm

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/multipath"
)

// A path's connection is reset when it is closed, which discards the writes that it has not sent.
// The wrapper that counts a session's bytes must not prevent that.
func TestAbandonedPathIsReset(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, abandon := context.WithCancel(t.Context())
	defer abandon()
	h := &holderProcess{s: session{Initiator: "iqn.2026-01.org.example:host"}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		paths := []multipath.Target{{Portal: l.Addr().String(), IQN: "iqn.2026-01.org.example:disk"}}
		if d, err := multipath.Open(ctx, multipath.Options{Paths: paths, Session: h.config()}); err == nil {
			t.Error("the login succeeded without an answer", d.Close())
		}
	}()
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	abandon()
	if _, err := io.Copy(io.Discard, conn); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection ended with %v instead of a reset", err)
	}
	<-done
}
