package features

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestMinInSync stops a replica that a volume requires. Writes wait until the replica is back, or until
// the operator follows the advice.
func TestMinInSync(t *testing.T) {
	t.Parallel()
	c, ctx := inprocess.New(t, 3).Up(), t.Context()
	n1, n2 := c.Node("n1"), c.Node("n2")
	iqn := n1.OpenTarget(ctx, "disks")
	run := func(command, want string) {
		t.Helper()
		c.Wait(command+" prints "+want, time.Minute, func() (bool, string) {
			out, _ := n1.Command(ctx, "clusteradm "+strings.TrimPrefix(command, "clusteradm "))
			return strings.Contains(strings.Join(strings.Fields(out), " "), want), out
		})
	}
	run("volume create x --size 1M --replicas 2 --min-in-sync 3", "invalid min_in_sync 3")
	run("volume create x --size 1M --replicas 3 --min-replicas 1 --min-in-sync 2", "invalid min_replicas 1")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "db", Size: 1 << 20, Replicas: 2, MinInSync: 2, Node: "n1,n2", LUN: 1})
	run("volume show db", "min-in-sync: 2")
	run("volume min-in-sync db --replicas 3", "needs 3 replicas")
	run("volume replica remove db n2 --yes", "lower the minimum")

	dev := c.OpenLUN(iqn, 1)
	sector := func(b byte) []byte { return bytes.Repeat([]byte{b}, 512) }
	if err := dev.WriteAt(ctx, sector(1), 0, 0); err != nil {
		t.Fatal(err)
	}
	// stall stops n2, and returns the result of a write that has to wait, and the advice.
	stall := func() (<-chan error, string) {
		n2.Stop()
		var problem *api.Problem
		c.Wait("status reports that writes wait", time.Minute, func() (bool, string) {
			s, err := n1.Status()
			problem = cluster.Problem(s, api.ProblemVolumeBelowMinimum, "db")
			return err == nil && problem != nil && s.Volumes[0].Health == api.HealthFaulted, cluster.JSON(s.Problems)
		})
		got := make([]byte, 512)
		if err := dev.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, sector(1)) {
			t.Fatalf("a read below the minimum returns %v: %v", got[0], err)
		}
		done := make(chan error, 1)
		go func() { done <- dev.WriteAt(ctx, sector(2), 4096, 0) }()
		select {
		case err := <-done:
			t.Fatalf("a write ends with one replica: %v", err)
		case <-time.After(1500 * time.Millisecond):
		}
		return done, problem.Command
	}
	completes := func(done <-chan error) {
		t.Helper()
		limit, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
		case <-limit.Done():
			t.Fatal("the write still waits")
		}
	}

	run("volume create idle --size 1M --replicas 2 --min-in-sync 2 --node n1,n2", "idle")
	run("volume show idle", "health: ok")
	run("snapshot create idle s", "ready")
	done, _ := stall()
	c.Wait("the idle volume is below its minimum", time.Minute, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && cluster.Problem(s, api.ProblemVolumeBelowMinimum, "idle") != nil, cluster.JSON(s.Problems)
	})
	run("snapshot rollback idle s --yes --timeout 5s", "cannot roll back volume idle: writes wait")
	// A forced rollback waits like any other write.
	_, _ = n1.Command(ctx, "clusteradm snapshot rollback idle s --yes --force --timeout 2s")
	run("status", "is stuck: writes wait")
	if s, err := n1.Status(); err != nil || cluster.Problem(s, api.ProblemVolumeFailingOver, "idle") != nil {
		t.Errorf("status reports a failover: %v %s", err, cluster.JSON(s.Problems))
	}
	n2.Start()
	completes(done)
	c.WaitForVoters()

	done, advice := stall()
	run(advice, "name: db")
	completes(done)
}
