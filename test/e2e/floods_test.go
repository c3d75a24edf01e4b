package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// countOpen returns the number of connections that the server has not closed.
func countOpen(conns []net.Conn) int {
	var open atomic.Int32
	var wg sync.WaitGroup
	for _, c := range conns {
		wg.Go(func() {
			_ = c.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
			if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
				open.Add(1)
			}
		})
	}
	wg.Wait()
	return int(open.Load())
}

// Unauthenticated clients get a bounded number of connections and log lines on every port that is
// meant for nodes, and the nodes keep working meanwhile.
func TestFloodsOfTheNodePorts(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1, n2, from := c.Nodes[0], c.Nodes[1], c.Spare()
	run := func(n *cluster.Node, command string) {
		t.Helper()
		if out, err := n.Command(t.Context(), command); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	run(n1, "clusteradm lock run a -- true")
	run(n1, "clusteradm volume create first --size 4M --replicas 2")

	for _, port := range []string{"7421", "7422", "7424", "7425"} {
		address := n1.IP + ":" + port
		dial := func() net.Conn {
			var conn net.Conn
			c.Wait("a connection to "+address, time.Minute, func() (bool, string) {
				var err error
				conn, err = dialFrom(t, from, address)
				return err == nil, fmt.Sprint(err)
			})
			t.Cleanup(func() { _ = conn.Close() })
			return conn
		}
		var idle []net.Conn
		flood := func() {
			for _, conn := range idle {
				_ = conn.Close()
			}
			idle = nil
			for range 2 * connlimit.Handshakes.PerSource {
				idle = append(idle, dial())
			}
		}
		flood()
		// The handshake timeout closes connections too, but only the limit logs this line.
		c.Wait("the limit of "+address, time.Minute, func() (bool, string) {
			for l := range strings.Lines(n1.Logs()) {
				if strings.Contains(l, "too many unauthenticated connections") && strings.Contains(l, address) {
					open := countOpen(idle)
					return open <= connlimit.Handshakes.PerSource, fmt.Sprintf("%d connections are open", open)
				}
			}
			// On a busy machine, the first connections can time out before the last ones arrive, and
			// then the limit is never reached.
			if countOpen(idle) == 0 {
				flood()
			}
			return false, "the log does not mention the limit"
		})
		run(n2, "clusteradm lock run a -- true")
		run(n2, "clusteradm volume create v"+port+" --size 4M --replicas 2")

		for i := range 100 {
			// The logger merges warnings that differ only in the port, so each client has its own address.
			conn, err := dialFrom(t, fmt.Sprintf("127.2.0.%d", i+1), address)
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			_, _ = io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n")
			_, _ = io.Copy(io.Discard, conn) // The server closes or resets the connection.
			_ = conn.Close()
		}
	}
	var logged []string
	for l := range strings.Lines(n1.Logs()) {
		if strings.Contains(l, "127.2.0.") && !strings.Contains(l, "\tdebug\t") {
			logged = append(logged, l)
		}
	}
	if len(logged) > 40 {
		t.Errorf("400 invalid requests were logged %d times:\n%s", len(logged), tail(strings.Join(logged, ""), 2000))
	}
}
