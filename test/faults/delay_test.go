package faults

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDelays tests nodes on a slow network. Every node advertises an address of the hub, where a
// proxy delays the traffic to that node.
//
// The test is not parallel. The proxies run in this process, at a lower priority than the control
// processes of other tests, which would therefore add their own delay.
func TestDelays(t *testing.T) {
	f := newField(t, 3)
	slow := map[string][]*testnet.Proxy{}
	for i, n := range f.Nodes {
		at := fmt.Sprintf("10.77.0.%d", 101+i)
		if out, err := f.net.Hub().Run("ip", "addr", "add", at+"/24", "dev", "br0"); err != nil {
			t.Fatal(err, out)
		}
		for _, port := range []string{"7420", "7421"} {
			ln, err := f.net.Hub().Listen("tcp", at+":"+port)
			if err != nil {
				t.Fatal(err)
			}
			slow[n.Name] = append(slow[n.Name], testnet.StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) {
				return f.net.Hub().Dial(ctx, "tcp", n.IP+":"+port)
			}))
		}
		b, err := os.ReadFile(n.ConfigPath)
		if err != nil {
			t.Fatal(err)
		}
		s := strings.NewReplacer("[listen]", "[listen]\nadvertise = \""+at+"\"", `api = "`+n.IP, `api = "`,
			`raft = "`+n.IP, `raft = "`).Replace(string(b))
		if err := os.WriteFile(n.ConfigPath, []byte(s), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f.up()
	delay := func(n *cluster.Node, d time.Duration) {
		for _, p := range slow[n.Name] {
			p.SetDelay(d)
		}
	}

	f.row(t, "Delay", func(t *testing.T) {
		lost := f.watch(f.Nodes...)
		for _, n := range f.Nodes {
			delay(n, 60*time.Millisecond)
			f.broke("delay "+n.Name, func() { delay(n, 0) })
		}
		end := time.Now().Add(time.Duration(testproc.Count(t, 1)) * 3 * time.Second)
		k := 0
		for ; time.Now().Before(end); k++ {
			f.decides(t, f.Nodes[k%3], settle*busy)
		}
		if l := lost(); len(l) > 0 {
			t.Errorf("60 ms of delay each way, and these were without a lease: %v", l)
		}
		f.onlyEvicted(t, f.Leader())
		t.Logf("60 ms of delay each way: %d changes", k)
	})

	// Latency spikes of three seconds have permanently kept corosync from forming a membership.
	f.row(t, "LatencySpikes", func(t *testing.T) {
		n := testproc.Count(t, 1)
		for i := range n {
			x := f.Nodes[i%3]
			delay(x, 3*time.Second)
			f.broke("spike", func() { delay(x, 0) })
			time.Sleep(time.Second)
			f.heal()
			time.Sleep(3 * time.Second) // until the delayed data, and the data queued behind it, arrives
			f.decides(t, f.others(x)[0], settle*busy)
			f.healthy(60 * time.Second)
		}
		// If all traffic to the leader is delayed while its own traffic arrives, it may evict both
		// other nodes.
		e := f.evicted(f.Leader())
		if len(e) > 2*n {
			t.Errorf("%d spikes, %d evictions: %v", n, len(e), e)
		}
		t.Logf("%d spikes of 3 s: evicted %v", n, e)
	})
}
