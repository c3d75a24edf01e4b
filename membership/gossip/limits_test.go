package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestUnauthenticatedInputIsLimited(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.InfoLevel)
	g, err := Start(Config{Name: "n1", Cluster: "u1", Bind: "127.0.0.1:0", Keys: [][]byte{key}, Log: zap.New(core),
		Tune: func(c *memberlist.Config) { trusting(c); c.TCPTimeout = time.Hour }})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(0)
	dial := func(network string) net.Conn {
		c, err := net.Dial(network, g.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		_ = c.SetDeadline(time.Now().Add(patience))
		return c
	}
	wantClosed := func(what string, c net.Conn) {
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s was not closed", what)
		}
	}

	udp := dial("udp")
	for i := range 100 {
		if _, err := udp.Write(fmt.Appendf([]byte{244, 2}, "%02d...", i)); err != nil { // 244 starts a label.
			t.Fatal(err)
		}
	}
	large := dial("tcp")
	const encrypted = 10
	header := binary.BigEndian.AppendUint32([]byte{244, 2, 'u', '1', encrypted}, 15<<20)
	_, _ = large.Write(append(header, make([]byte, maxStream)...)) // The server may reset the connection.
	wantClosed("a connection with an oversized message", large)

	oldest := dial("tcp")
	for range streamLimits.PerSource {
		dial("tcp")
	}
	wantClosed("the oldest idle connection", oldest)
	if n, err := run(t, "n2", "u1", key).Join(t.Context(), g.Addr()); n != 1 {
		t.Errorf("join during the flood: %v", err)
	}
	if logs.Len() > 5 {
		t.Errorf("logged %d lines: %v", logs.Len(), logs.All())
	}
}

// Other nodes measure the path to the port with an incomplete TLS record, which must be accepted and not logged.
func TestProbeIsReadToItsEnd(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.InfoLevel)
	g, err := Start(Config{Name: "n1", Cluster: "u1", Bind: "127.0.0.1:0", Keys: [][]byte{key}, Log: zap.New(core), Tune: trusting})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(0)
	c, err := net.Dial("tcp", g.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	before := logs.Len()
	if _, err := c.Write(append([]byte{probeStart}, make([]byte, 9000)...)); err != nil {
		t.Fatal(err)
	}
	c.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) || logs.Len() > before {
		t.Errorf("the probe ended with %v, and the log is %v", err, logs.All())
	}
}
