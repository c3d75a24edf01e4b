package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// talk distributes the voters' log positions as lease renewals do. Each node reports its own
// position to the leader, and the leader sends all positions to every node.
func (c *rcluster) talk() {
	for _, lead := range c.nodes {
		l, _ := lead.up()
		if l == nil || !l.IsLeader() || within(time.Second, l.VerifyLeader) != nil {
			continue
		}
		for _, n := range c.nodes {
			nl, _ := n.up()
			if nl == nil || n == lead {
				continue
			}
			if p, ok := nl.Position(); ok {
				l.Learn(map[string]raftlog.Position{n.name: p})
			}
			nl.Learn(l.Logs())
		}
	}
}

// image keeps a copy of the node's disk, for restore.
func (n *rnode) image(to string) {
	n.c.t.Helper()
	n.crash()
	if err := os.CopyFS(to, os.DirFS(filepath.Join(n.c.dir, n.name))); err != nil {
		n.c.t.Fatal(err)
	}
	n.start()
}

// restore rolls the disk of a stopped node back to an image.
func (n *rnode) restore(from string) {
	n.c.t.Helper()
	dir := filepath.Join(n.c.dir, n.name)
	if err := os.RemoveAll(dir); err != nil {
		n.c.t.Fatal(err)
	}
	if err := os.CopyFS(dir, os.DirFS(from)); err != nil {
		n.c.t.Fatal(err)
	}
}

// lacks reports an acknowledged entry that the verified leader is missing, or "".
func (c *rcluster) lacks(acked []string) string {
	lead := c.leader(5 * time.Second)
	if lead == nil {
		return ""
	}
	l, cl := lead.up()
	err := within(5*time.Second, func(ctx context.Context) error {
		idx, err := l.ReadIndex(ctx)
		if err != nil {
			return err
		}
		return l.WaitApplied(ctx, idx)
	})
	if err != nil {
		return "" // it is no longer the leader
	}
	missing := ""
	cl.Read(func(v machines.View) {
		for _, k := range acked {
			if _, ok := v.Settings.Get(k); !ok && missing == "" {
				missing = fmt.Sprintf("%s leads in term %d and lacks %s, which was acknowledged", lead.name, l.Term(), k)
			}
		}
	})
	return missing
}

// oldLog cuts the power of all nodes and rolls back the disk of one. The nodes return in any order,
// some of them late. The nodes that missed the last changes may then form a quorum with the node
// that has lost them.
func oldLog(t *testing.T, seed uint64) (broken string) {
	r := rand.New(rand.NewPCG(seed, 2))
	c := form(t, 3+2*int(seed%2))
	stop := make(chan struct{})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(stop)
	wg.Go(func() {
		for {
			c.talk()
			select {
			case <-stop:
				return
			case <-time.After(200 * time.Millisecond):
			}
		}
	})

	var acked []string
	write := func() {
		for range 1 + r.IntN(5) {
			k := fmt.Sprint("k", len(acked))
			c.must(settings.Set{Key: k, Value: "v"})
			acked = append(acked, k)
		}
	}
	pick := func(n int) []*rnode {
		out := make([]*rnode, 0, n)
		for _, i := range r.Perm(len(c.nodes))[:n] {
			out = append(out, c.nodes[i])
		}
		return out
	}
	for round := range 2 {
		write()
		old, disk := pick(1)[0], filepath.Join(c.dir, fmt.Sprint("image", round))
		old.image(disk)
		write()
		time.Sleep(10 * time.Second) // a backup is assumed to be at least this old

		for _, n := range pick(r.IntN(len(c.nodes)/2 + 1)) {
			if n != old {
				n.crash()
			}
		}
		write()
		time.Sleep(time.Duration(r.Int64N(int64(2 * time.Second))))
		for _, n := range c.nodes {
			n.crash()
		}
		old.restore(disk)

		for _, n := range pick(len(c.nodes)) {
			n.start()
			if m := c.lacks(acked); m != "" {
				return m
			}
		}
		if c.leader(time.Minute) == nil {
			return "all nodes are back, but there is no leader after a minute"
		}
		write()
		if m := c.lacks(acked); m != "" {
			return m
		}
		c.settled()
	}
	return ""
}

func runOldLog(t *testing.T, seed uint64) (broken string) {
	synctest.Test(t, func(t *testing.T) { broken = oldLog(t, seed) })
	return broken
}

// TestVoterWithAnOlderDisk checks that a voter whose disk was rolled back does not help to elect a
// leader that is missing entries that the voter had acknowledged. It counts as a voter again once
// its log has caught up.
func TestVoterWithAnOlderDisk(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for seed := range testproc.Seeds(t, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if broken := runOldLog(t, seed); broken != "" {
				t.Error(broken)
			}
		})
	}
}
