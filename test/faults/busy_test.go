package faults

import (
	"context"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const burnEnv = "BLOCKHOUSE_BURN"

func init() {
	if os.Getenv(burnEnv) == "" {
		return
	}
	// This process only burns CPU time. It resets any inherited priority and is killed when the
	// test finishes.
	_ = sched.Normal()
	for x := uint64(1); ; x = x*6364136223846793005 + 1 {
		if x == 0 {
			os.Exit(0)
		}
	}
}

// TestBusyNodesAreNotEvicted runs sixteen nodes alongside sixteen CPU-bound processes, overloads a
// storage worker, and pauses processes for up to 0.8 s. No node may be evicted. In a busy process,
// memberlist declared 188 healthy nodes dead.
//
// The test starves everything else on the machine, so it has a suite of its own in test/suites.toml.
func TestBusyNodesAreNotEvicted(t *testing.T) {
	long := 10 * time.Second
	if testproc.Selected(t, testproc.Soak) {
		long = 10 * time.Minute
	}
	const nodes = 16
	made := time.Now()
	f := newField(t, nodes)
	f.up()
	t.Logf("%d nodes are one cluster after %v", nodes, time.Since(made).Round(time.Millisecond))
	disk := f.Nodes[5]
	iqn := f.lun(disk)
	f.healthy(60 * time.Second)
	f.since = f.status().Index

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	spent := func() (control, workers time.Duration) {
		for _, n := range f.Nodes {
			control += cpu(n.Proc().PID())
			for _, k := range []ipc.Kind{ipc.Storage, ipc.Locks} {
				if p, err := n.Worker(k); err == nil {
					workers += cpu(p.PID)
				}
			}
		}
		return control, workers
	}
	idle := time.Now()
	c0, w0 := spent()
	time.Sleep(time.Second)
	c1, w1 := spent()
	t.Logf("idle: %d nodes use %.2f processors for control, %.2f for workers", nodes,
		(c1-c0).Seconds()/time.Since(idle).Seconds(), (w1-w0).Seconds()/time.Since(idle).Seconds())
	began := time.Now()
	var burners []*testproc.Proc
	for range nodes {
		burners = append(burners, testproc.Start(t, testproc.Spec{Name: "burner", Args: []string{self},
			Env: []string{burnEnv + "=1"}, Grace: time.Millisecond}))
	}
	ctx, cancel := context.WithTimeout(t.Context(), long)
	defer cancel()
	var wg sync.WaitGroup
	var wrote atomic.Uint64
	wg.Go(func() { f.saturate(ctx, disk, iqn, &wrote) })

	lost := f.watch(f.Nodes...)
	r := rand.New(rand.NewPCG(1, 2))
	stops := 0
	for ctx.Err() == nil {
		n := f.Nodes[r.IntN(nodes)]
		pids := []int{n.Proc().PID()}
		if p, err := n.Worker(ipc.Storage); err == nil && r.IntN(2) == 0 {
			pids = append(pids, p.PID)
		}
		signal(pids, stop)
		time.Sleep(time.Duration(100+r.IntN(700)) * time.Millisecond)
		signal(pids, cont)
		stops++
		select {
		case <-time.After(time.Duration(r.IntN(1000)) * time.Millisecond):
		case <-ctx.Done():
		}
	}
	wg.Wait()
	leases := lost()
	c2, w2 := spent()
	t.Logf("busy: %.2f processors for control, %.2f for workers", (c2-c1).Seconds()/time.Since(began).Seconds(),
		(w2-w1).Seconds()/time.Since(began).Seconds())
	for _, b := range burners {
		if err := b.Kill(); err != nil {
			t.Error(err)
		}
	}
	f.healthy(60 * time.Second)
	h := f.history(f.Leader(), "evict")
	if len(h) > 0 {
		t.Errorf("evicted: %s", cluster.JSON(h))
	}
	gaps := f.elections(began)
	for _, g := range gaps {
		// The measured duration of one election is 1.1 s, and at most 1.5 s.
		if g > busy*1500*time.Millisecond {
			t.Errorf("there was no leader for %v, longer than an election takes", g)
		}
	}
	t.Logf("PROOF %d nodes beside %d burners for %v, %d pauses, %d writes of 64 KiB: %d evictions; elections, and "+
		"how long each took: %v; workers without a lease for a moment: %v",
		nodes, nodes, long, stops, wrote.Load(), len(h), gaps, leases)
}

// elections returns the duration of each leader change since began, from the first voter's
// heartbeat timeout until the new leader was ready. It reads the times from the nodes' logs,
// because a process that polled the nodes would itself be starved of CPU time.
func (f *field) elections(began time.Time) (out []time.Duration) {
	var missed, leads []time.Time
	for _, n := range f.Nodes {
		for l := range strings.Lines(n.Logs()) {
			stamp, _, _ := strings.Cut(l, "\t")
			at, err := time.Parse(time.RFC3339Nano, stamp)
			switch {
			case err != nil || at.Before(began):
			case strings.Contains(l, "heartbeat timeout reached"):
				missed = append(missed, at)
			case strings.Contains(l, "this node is now the leader"):
				leads = append(leads, at)
			}
		}
	}
	slices.SortFunc(missed, time.Time.Compare)
	slices.SortFunc(leads, time.Time.Compare)
	for i, l := range leads {
		// A paused voter also times out, but then finds the old leader again. Count only the last
		// timeouts before the new leader.
		first := l
		for _, m := range slices.Backward(missed) {
			if m.Before(l) && (i == 0 || m.After(leads[i-1])) && first.Sub(m) < 2*time.Second {
				first = m
			}
		}
		out = append(out, l.Sub(first).Round(time.Millisecond))
	}
	return out
}

// saturate writes to a node's target as fast as the target accepts writes.
func (f *field) saturate(ctx context.Context, n *cluster.Node, iqn string, wrote *atomic.Uint64) {
	for ctx.Err() == nil {
		sess, err := initiator.Login(ctx, n.IP+":3260", iqn, initiator.Config{InitiatorName: "iqn.2026-11.test:load",
			NopInterval: -1, Dial: f.net.Hub().Dial})
		if err != nil {
			time.Sleep(100 * time.Millisecond)
			continue
		}
		if dev, err := sess.OpenLUN(ctx, 1); err == nil {
			var wg sync.WaitGroup
			for w := range 32 {
				wg.Go(func() {
					buf := make([]byte, 64<<10)
					for i := int64(0); dev.WriteAt(ctx, buf, (int64(w)*8+i%8)*int64(len(buf)), 0) == nil; i++ {
						wrote.Add(1)
					}
				})
			}
			wg.Wait()
		}
		_ = sess.Close()
	}
}
