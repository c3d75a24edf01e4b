package faults

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestDelays tests nodes on a slow network.
//
// The test is not parallel. The delayed frames pass through this process, which has a lower priority
// than the control processes of other tests. Those processes would therefore add their own delay.
func TestDelays(t *testing.T) {
	f := newField(t, 3).up()

	f.row(t, "Delay", func(t *testing.T) {
		lost := f.watch(f.Nodes...)
		for _, p := range f.port {
			p.Delay(testnet.Traffic{}, 60*time.Millisecond)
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
		testproc.Tier(t, testproc.Soak)
		n := testproc.Count(t, len(f.Nodes))
		for i := range n {
			x := f.Nodes[i%3]
			delay := func(d time.Duration) {
				for _, port := range []int{7420, 7421} { // API, Raft and leases
					f.port[x.Name].Delay(testnet.Traffic{DestinationPort: port}, d)
				}
			}
			delay(3 * time.Second)
			time.Sleep(time.Second)
			delay(0)
			time.Sleep(3 * time.Second) // until the delayed data, and the data queued behind it, arrives
			f.heal()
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
