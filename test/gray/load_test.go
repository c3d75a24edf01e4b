package gray

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// host is a multipath initiator with a path to every node on both networks. It alternates between writes
// and verified reads, so that a stall of either is a pause.
type host struct {
	*ledger.Ledger
	dev  *multipath.Device
	busy sync.Mutex // held during each write and read
}

// openHost logs in from the machine and runs I/O until the test ends.
func openHost(t *testing.T, c *cluster.Cluster, machine *testnet.Node, iqn string) *host {
	t.Helper()
	logs := zap.NewDevelopmentConfig()
	logs.OutputPaths, logs.DisableStacktrace = []string{filepath.Join(c.Dir, "host.log")}, true
	log, err := logs.Build()
	if err != nil {
		t.Fatal(err)
	}
	o := multipath.Options{Logger: log,
		Session: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:host", Dial: machine.Dial}}
	for network := 1; network <= 2; network++ {
		for _, n := range c.Nodes {
			o.Paths = append(o.Paths, multipath.Target{Portal: address(network, n.Index) + ":3260", IQN: iqn, LUN: 1})
		}
	}
	h := &host{}
	c.Wait("the host opens the volume", patience, func() (bool, string) {
		h.dev, err = multipath.Open(t.Context(), o)
		return err == nil, fmt.Sprint(err)
	})
	h.Ledger = ledger.New(h.dev, 128)
	h.Mark()
	var wg sync.WaitGroup
	wg.Go(func() {
		p, blocks := make([]byte, ledger.Unit), rand.New(rand.NewPCG(1, 0))
		for i, ok := 0, true; ok && t.Context().Err() == nil; i++ {
			h.busy.Lock()
			ok = h.Write(blocks.IntN(h.Blocks()), p, i%2 == 0) && h.Read(blocks.IntN(h.Blocks()), p)
			h.busy.Unlock()
			time.Sleep(50 * time.Millisecond)
		}
	})
	t.Cleanup(func() {
		_ = h.dev.Close()
		wg.Wait()
	})
	return h
}

// verify reads every block through the host's paths and from the files of the replicas, and returns what
// differs from the acknowledged writes.
func (h *host) verify(files map[string]string) []string {
	h.busy.Lock()
	defer h.busy.Unlock()
	return append(h.Verify(), h.Copies(files)...)
}

// lockUsers are clients on all nodes that take one cluster lock in turn, so that the locks port is in use.
type lockUsers struct {
	grants []atomic.Int64 // by node
}

func startLockUsers(t *testing.T, nodes []*cluster.Node) *lockUsers {
	u := &lockUsers{grants: make([]atomic.Int64, len(nodes))}
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			for ctx := t.Context(); ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
				_ = takeLocks(ctx, n, &u.grants[i]) // a fault of the node's own processes ends the connection
			}
		})
	}
	t.Cleanup(wg.Wait)
	return u
}

// takeLocks takes and releases the lock until that fails.
func takeLocks(ctx context.Context, n *cluster.Node, grants *atomic.Int64) error {
	c, err := dlm.Open(ctx, filepath.Join(n.Run, dlm.SocketName))
	if err != nil {
		return err
	}
	defer c.Close()
	space, err := c.Space(ctx, "jobs")
	for ; err == nil; time.Sleep(500 * time.Millisecond) {
		var l *dlm.Lock
		if l, err = space.Lock(ctx, "turn", dlm.EX); err == nil {
			grants.Add(1)
			err = l.Unlock(ctx)
		}
	}
	return err
}

// awaitGrants waits until the client on every node has received the lock once more.
func (u *lockUsers) awaitGrants(c *cluster.Cluster) {
	before := make([]int64, len(u.grants))
	for i := range before {
		before[i] = u.grants[i].Load()
	}
	for i, n := range c.Nodes {
		c.Wait(n.Name+" receives a cluster lock", patience, func() (bool, string) { return u.grants[i].Load() > before[i], "no grant" })
	}
}
