package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// section is a critical section that a cluster lock protects. It counts entries and detects
// overlaps.
type section struct {
	inside atomic.Int32
	count  atomic.Int64
	token  uint64 // lock token of the last holder
	broken atomic.Pointer[string]
}

// enter stays in the section briefly, or until the lock is lost.
func (s *section) enter(l *dlm.Lock, node string) {
	if n := s.inside.Add(1); n != 1 {
		why := fmt.Sprintf("%d are inside at once, one of them on %s", n, node)
		s.broken.Store(&why)
	}
	if l.Token() <= s.token {
		why := fmt.Sprintf("%s got token %x after %x", node, l.Token(), s.token)
		s.broken.Store(&why)
	}
	s.token = l.Token()
	s.count.Add(1)
	select {
	case <-l.Lost():
	case <-time.After(time.Millisecond):
	}
	s.inside.Add(-1)
}

// contend takes the lock repeatedly until enough is closed, and counts its entries into the section
// in times. It retakes a lost lock.
func contend(ctx context.Context, n *cluster.Node, s *section, times *atomic.Int64, enough <-chan struct{}) error {
	once := func() error {
		k, err := dlm.Open(ctx, filepath.Join(n.Run, dlm.SocketName))
		if err != nil {
			return fmt.Errorf("%w: %w", dlm.ErrLost, err)
		}
		defer k.Close()
		sp, err := k.Space(ctx, "jobs")
		for err == nil {
			select {
			case <-enough:
				return nil
			default:
			}
			var l *dlm.Lock
			if l, err = sp.Lock(ctx, "counter", dlm.EX); err == nil {
				s.enter(l, n.Name)
				times.Add(1)
				err = l.Unlock(ctx)
			}
		}
		return err
	}
	for {
		err := once()
		if err == nil || !errors.Is(err, dlm.ErrLost) || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond) // its lock manager is being replaced, or its node is down
	}
}

// TestClusterLocks lets clients on three nodes share a lock while lock managers and nodes are
// killed, including the leader. Two clients must never hold the lock at once, and every client must
// eventually get it.
func TestClusterLocks(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// A lock survives a restart of the control process, without any effect on its holder.
	k, err := dlm.Open(ctx, filepath.Join(c.Nodes[0].Run, dlm.SocketName))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	sp, err := k.Space(ctx, "jobs")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := sp.Lock(ctx, "held", dlm.EX); err != nil {
		t.Fatal(err)
	}
	c.Nodes[0].Replace()
	c.Nodes[0].Start()

	var s section
	var wg sync.WaitGroup
	enough := make(chan struct{})
	var times [6]atomic.Int64
	for i := range times {
		wg.Go(func() {
			if err := contend(ctx, c.Nodes[i%3], &s, &times[i], enough); err != nil {
				t.Errorf("%s was inside %d times: %v", c.Nodes[i%3].Name, times[i].Load(), err)
			}
		})
	}
	goesOn := func(after string) {
		t.Helper()
		from, began := s.count.Load(), time.Now()
		c.Wait("the lock goes round after "+after, 60*time.Second, func() (bool, string) {
			n := s.count.Load()
			return n >= from+20, fmt.Sprintf("%d times", n-from)
		})
		t.Logf("it went round within %v after %s", time.Since(began).Round(time.Millisecond), after)
	}
	goesOn("control was replaced")
	select {
	case <-k.Lost():
		t.Error("a lock was lost when control was replaced")
	default:
	}

	for range testproc.Count(t, 1) {
		leader := c.Leader()
		other := c.Nodes[leader.Index%3]
		p, err := other.Worker(ipc.Locks)
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(p.PID, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		goesOn("a lock manager was killed")
		leader.PowerCut()
		leader.Start()
		goesOn("the leader was reset")
		other.Stop()
		goesOn("a node was stopped") // a planned stop needs no wait for a fence
		other.Start()
		// The restarted node is back only when its own clients get the lock again.
		for i := range times {
			from := times[i].Load()
			c.Wait("a client on "+c.Nodes[i%3].Name+" gets the lock", time.Minute, func() (bool, string) {
				return times[i].Load() > from, fmt.Sprintf("%d times before", from)
			})
		}
	}
	goesOn("everybody was back")
	close(enough)
	wg.Wait()
	if why := s.broken.Load(); why != nil {
		t.Error(*why)
	}

	// A node can leave the cluster right after it has used a lock, but not while it is using one.
	if _, err := api.Post[api.Done](ctx, c.Nodes[2].API(), api.PathLeave, api.Leave{}); err != nil {
		t.Errorf("a node that has used a lock does not leave: %v", err)
	}
	used, err := dlm.Open(ctx, filepath.Join(c.Nodes[1].Run, dlm.SocketName))
	if err != nil {
		t.Fatal(err)
	}
	defer used.Close()
	if _, err := used.Space(ctx, "jobs"); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Done](ctx, c.Nodes[1].API(), api.PathLeave, api.Leave{}); api.AsError(err).Code != api.CodeRefused {
		t.Errorf("a node left while an application was using its locks: %v", err)
	}

	// Without a quorum, listing the locks fails instead of blocking.
	c.Nodes[1].Kill()
	c.Wait("a list command reports the lost quorum", 50*time.Second, func() (bool, string) {
		out, err := c.Nodes[0].Command(ctx, "clusteradm lock list --timeout 10m")
		return err != nil && strings.Contains(out, "quorum"), out
	})
}
