package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// lockIn takes a lock in a new lockspace. A new lockspace starts only if no fence is open.
func lockIn(t *testing.T, n *cluster.Node, space string, limit time.Duration) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	k, err := dlm.Open(ctx, filepath.Join(n.Run, dlm.SocketName))
	if err != nil {
		return err
	}
	defer k.Close()
	sp, err := k.Space(ctx, space)
	if err != nil {
		return err
	}
	l, err := sp.Lock(ctx, "a", dlm.EX)
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

// TestCleanStopNeedsNoConfirmation uses a cluster in which only manual confirmation can fence n3. A
// clean stop of n3 must need no confirmation, but a crash must.
func TestCleanStopNeedsNoConfirmation(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n3 := c.Node("n3")
	lun(t, c, "n3", 1<<20) // no other node can confirm that n3 has lost access to this LUN

	for _, victim := range []func() *cluster.Node{func() *cluster.Node { return n3 }, c.Leader} {
		v := victim()
		by := c.Nodes[v.Index%3]
		state := func() api.Node {
			s, err := by.Status()
			i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.Name == v.Name })
			if err != nil || i < 0 {
				return api.Node{}
			}
			return s.Nodes[i]
		}
		was := state().Incarnation
		began := time.Now()
		v.Stop()
		t.Logf("%s stopped within %v", v.Name, time.Since(began).Round(time.Millisecond))
		if err := lockIn(t, by, "after-"+v.Name, time.Minute); err != nil {
			t.Errorf("%s was stopped, and a new lockspace does not start: %v", v.Name, err)
		}
		f := fenceEvents(t, by, v.Name, "fenced")
		if len(f) == 0 || !strings.Contains(f[len(f)-1].Evidence, "stopped in order, and verified clean") {
			t.Errorf("the history has %s", cluster.JSON(f))
		}
		var s api.Status
		c.Wait("a current status that reports the stop of "+v.Name, time.Minute, func() (bool, string) {
			var err error
			s, err = by.Status()
			return err == nil && !s.Stale && cluster.Problem(s, api.ProblemNodeStopped, v.Name) != nil,
				fmt.Sprint(err, cluster.JSON(s.Problems))
		})
		if says := cluster.JSON(s.Problems); len(s.Fences) > 0 || strings.Contains(says, "fence_manual") {
			t.Errorf("unexpected status: %s", says)
		}
		t.Logf("the other nodes continued after %v", time.Since(began).Round(time.Millisecond))
		began = time.Now()
		v.Start()
		c.Wait(v.Name+" is a member again", time.Minute, func() (bool, string) {
			n := state()
			return n.State == api.NodeOnline && n.Incarnation == was+1, cluster.JSON(n)
		})
		t.Logf("back after %v", time.Since(began).Round(time.Millisecond))
	}

	by := c.Node("n1")
	n3.Kill()
	c.Wait("the fence of n3 waits for an operator", time.Minute, func() (bool, string) {
		s, err := by.Status()
		waits := err == nil && len(s.Fences) == 1 && strings.Contains(s.Fences[0].Waiting, "fence_manual n3")
		return waits, cluster.JSON(s.Fences)
	})
	if lockIn(t, by, "after-a-death", 3*time.Second) == nil {
		t.Error("a lockspace started although n3 has not been fenced")
	}
}
