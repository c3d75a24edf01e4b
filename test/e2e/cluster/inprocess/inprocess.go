// Package inprocess runs the control processes of a test cluster as goroutines of the test, with a
// clock that the test controls. The race detector and the coverage of the test then include them.
//
// Workers and clusteradm are real processes, and use the machine's clock. A worker's lease therefore
// expires in real time, and Advance does not shorten it. Test leases, fencing, signals and upgrades
// with cluster.New.
package inprocess

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/node/control"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// Main runs the tests of a package that uses this one. It fails if a goroutine outlives them.
func Main(m *testing.M) {
	// The gossip library does not wait for a probe that is in flight when it shuts down.
	probe := goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode")
	goleak.VerifyTestMain(m, probe, goleak.Cleanup(func(code int) {
		cluster.Clean()
		os.Exit(code)
	}))
}

// Cluster is a cluster whose control processes run inside the test.
type Cluster struct {
	*cluster.Cluster
	t testing.TB

	mu     sync.Mutex
	passed time.Duration                       // the sum of all calls of Advance
	clocks map[*cluster.Node]*clock            // a node keeps its clock across restarts
	nodes  map[*cluster.Node]*control.Embedded // the most recent start of each node
}

// New prepares n nodes without starting them, as cluster.New does.
func New(t testing.TB, n int, opts ...cluster.Option) *Cluster {
	t.Helper()
	c := &Cluster{t: t, clocks: map[*cluster.Node]*clock{}, nodes: map[*cluster.Node]*control.Embedded{}}
	c.Cluster = cluster.New(t, n, append([]cluster.Option{cluster.Launcher(c.launch)}, opts...)...)
	return c
}

// Up starts the nodes and forms the cluster.
func (c *Cluster) Up() *Cluster {
	c.t.Helper()
	c.Start()
	c.Found()
	c.Advance(time.Minute) // a node votes only after it has been stable for a while
	c.WaitForVoters()
	return c
}

// Now returns the time of day on a node whose clock is right.
func (c *Cluster) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.passed).UTC()
}

// Advance lets d pass at once on all nodes, as if their machines had been suspended together. It calls
// Settle before and afterward, so the leader sees the cluster at both times.
func (c *Cluster) Advance(d time.Duration) {
	c.t.Helper()
	if d <= 0 {
		c.t.Fatalf("invalid duration %v: must be positive; SetClockError turns a clock back", d)
	}
	c.Settle()
	c.mu.Lock()
	c.passed += d
	for _, clock := range c.clocks {
		clock.advance(d)
	}
	c.mu.Unlock()
	c.Settle()
}

// Settle waits until every running node has a lease, and then makes the leader perform one round of
// each of its tasks. The running nodes must have a quorum. Work that a task leaves to the background
// or to a worker may still be in progress afterward.
func (c *Cluster) Settle() {
	c.t.Helper()
	for _, n := range c.Nodes {
		if n.Running() {
			c.Wait(n.Name+" has a lease", time.Minute, func() (bool, string) {
				err := n.API().Do(c.t.Context(), "GET", "/readyz", nil, nil)
				return err == nil, fmt.Sprint(err)
			})
		}
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	c.Wait("the leader runs its tasks", time.Minute, func() (bool, string) {
		leader := c.Leader()
		c.mu.Lock()
		node := c.nodes[leader]
		c.mu.Unlock()
		return node.RunLeaderTasks(ctx), leader.Name + " has not finished them"
	})
}

// SetClockError makes the time of day on one node wrong by d. Timers and leases are not affected.
func (c *Cluster) SetClockError(n *cluster.Node, d time.Duration) { c.clockOf(n).setError(d) }

func (c *Cluster) clockOf(n *cluster.Node) *clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.clocks[n] == nil {
		c.clocks[n] = newClock(c.passed)
	}
	return c.clocks[n]
}
