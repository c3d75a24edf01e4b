package arbiter

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

func TestUnauthenticatedClientsAreLimited(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.InfoLevel)
	s, err := NewService(t.TempDir(), time.Now(), zap.New(core))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()

	for range connlimit.Handshakes.PerSource + 50 {
		c, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	get := func(header string) string {
		c, err := tls.Dial("tcp", ln.Addr().String(), &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // a test's client
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		// An error while writing or reading shows up as a missing response.
		_, _ = io.WriteString(c, "GET "+recordsPath+cluster+" HTTP/1.1\r\nHost: x\r\n"+header+"\r\n\r\n")
		response, _ := io.ReadAll(c)
		return string(response)
	}
	for range 20 {
		if r := get("Authorization: Bearer x"); !strings.Contains(r, " 403 ") || !strings.Contains(r, "Connection: close") {
			t.Fatalf("response to a wrong token: %q", r)
		}
	}
	token := "Authorization: Bearer " + s.proof
	if r := get(token); !strings.Contains(r, " 200 ") {
		t.Errorf("response to a node during the flood: %q", r)
	}
	if r := get(token + "\r\nX: " + strings.Repeat("x", 2*maxHeader)); strings.Contains(r, " 200 ") {
		t.Error("an oversized header was accepted")
	}
	for _, message := range []string{"too many unauthenticated connections: closed the oldest",
		"arbiter request rejected: missing or invalid token"} {
		if n := logs.FilterMessage(message).Len(); n != 1 {
			t.Errorf("%q was logged %d times, want once", message, n)
		}
	}
}
