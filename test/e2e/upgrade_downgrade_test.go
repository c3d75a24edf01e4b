package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestUpgradeAndDowngrade changes between the previous release and this version as the packages do, under
// a verifying writer. Each step continues with the cluster of the step before it.
func TestUpgradeAndDowngrade(t *testing.T) {
	t.Parallel()
	from := release.Previous(t)
	old := from.Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	script := installCounter(t)
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.Programs = old
		n.UseRealBootID()
		t.Cleanup(n.KillServices)
	}
	c.Up()
	iqn := c.Nodes[0].OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 8 << 20, Replicas: 3, LUN: 1})
	verify := writeOnAllPaths(t, c, iqn)

	locksKeepOnlyTheLocksWorkers(t, c)
	downgradeBeforeTheSwitch(t, c, old)
	if from.Format < machines.Format { // otherwise there is no switch
		downgradeAfterTheSwitch(t, c, old, script)
	}
	verify()
}

// locksKeepOnlyTheLocksWorkers upgrades every node, and restarts the workers while two nodes hold locks.
func locksKeepOnlyTheLocksWorkers(t *testing.T, c *cluster.Cluster) {
	n1 := c.Nodes[0]
	locks := []*dlm.Client{holdLock(t, n1), holdLock(t, c.Nodes[1])}
	for _, n := range c.Nodes {
		installPackage(t, c, n, "")
	}
	awaitOldWorkers(c, n1, "n1: storage locks; n2: storage locks; n3: storage locks")
	out := expectExit(t, n1, 9, "upgrade restart-workers")
	for _, remedy := range []string{"clusteradm node drain n1", "clusteradm node drain n2"} {
		if !strings.Contains(out, remedy) {
			t.Errorf("the output does not advise %q:\n%s", remedy, out)
		}
	}
	t.Log(out)
	awaitOldWorkers(c, n1, "n1: locks; n2: locks")
	releaseHeldLocks(t, locks...)
	expectExit(t, n1, 0, "upgrade restart-workers")
	awaitOldWorkers(c, n1, "")
	expectExit(t, n1, 0, "upgrade restart-workers")
}

// downgradeBeforeTheSwitch returns to the release in old, which adopts and then replaces the newer workers.
func downgradeBeforeTheSwitch(t *testing.T, c *cluster.Cluster, old string) {
	n1, n3 := c.Nodes[0], c.Nodes[2]
	lock := holdLock(t, n3)
	installPackage(t, c, n3, old)
	awaitOldWorkers(c, n1, "n3: storage locks")
	t.Log(expectExit(t, n1, 9, "upgrade restart-workers"))
	releaseHeldLocks(t, lock)
	expectExit(t, n1, 0, "upgrade restart-workers")

	installPackage(t, c, c.Nodes[1], old)
	installPackage(t, c, n1, old)
	awaitOldWorkers(c, n1, "n1: storage locks; n2: storage locks")
	restartWorkersWithRelease(t, n1)
	awaitOldWorkers(c, n1, "")
}

// downgradeAfterTheSwitch checks that a node below the active format is evicted, so that its service fails
// over, and that the node returns with the new version.
func downgradeAfterTheSwitch(t *testing.T, c *cluster.Cluster, old, script string) {
	n1, n3 := c.Nodes[0], c.Nodes[2]
	for _, n := range c.Nodes {
		installPackage(t, c, n, "")
	}
	expectExit(t, n1, 0, "upgrade run")
	expectExit(t, n1, 0, "service add count --no-probe --prefer n3 --script "+script)
	awaitService := func(nodes ...string) {
		t.Helper()
		c.Wait(fmt.Sprint("the service runs on one of ", nodes), 3*time.Minute, func() (bool, string) {
			s, err := api.Get[api.Service](t.Context(), n1.API(), api.PathServices+"/count")
			return err == nil && s.State == api.ServiceStarted && slices.Contains(nodes, s.Node), fmt.Sprint(err, cluster.JSON(s))
		})
	}
	awaitService("n3")

	n3.Replace()
	n3.Programs = old
	n3.Start()
	awaitService("n1", "n2")
	c.Wait("n3 is fenced and reported as too old", time.Minute, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && s.Nodes[2].State == api.NodeFenced && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemNodeVersionTooOld && p.Name == "n3"
		}), fmt.Sprint(err, cluster.JSON(s))
	})

	installPackage(t, c, n3, "")
	n1.WaitInSync("v1", 3)
	if _, err := os.Stat(filepath.Join(filepath.Dir(script), "two")); err == nil {
		t.Error("two instances of the service ran at the same time")
	}
}

// installPackage replaces the control process of a node and leaves its workers running. The argument
// programs is empty for this version, or has the previous release. It waits until the cluster has
// recorded the format of that version.
func installPackage(t *testing.T, c *cluster.Cluster, n *cluster.Node, programs string) {
	t.Helper()
	var format uint32 = machines.Format
	if programs != "" {
		format = release.Previous(t).Format
	}
	n.Replace()
	n.Programs = programs
	n.Start()
	c.Wait("the cluster has recorded the version of "+n.Name, 2*time.Minute, func() (bool, string) {
		s, err := n.Status()
		if err != nil || s.Stale {
			return false, fmt.Sprint(err, cluster.JSON(s))
		}
		x := s.Nodes[n.Index-1]
		return x.State == api.NodeOnline && x.Workers["storage"].State == "serving" && x.Format == format, cluster.JSON(s)
	})
}

// awaitOldWorkers waits until the workers serve, and the old ones are as in "n1: storage locks; n2: locks".
func awaitOldWorkers(c *cluster.Cluster, by *cluster.Node, want string) {
	c.Wait(fmt.Sprintf("the old workers are %q", want), time.Minute, func() (bool, string) {
		s, err := by.Status()
		ok := err == nil && !s.Stale
		var old []string
		for _, n := range s.Nodes {
			ok = ok && n.Workers["storage"].State == "serving" && n.Workers["locks"].State == "serving"
			if len(n.OldWorkers) > 0 {
				old = append(old, n.Name+": "+strings.Join(n.OldWorkers, " "))
			}
		}
		return ok && strings.Join(old, "; ") == want, fmt.Sprint(err, cluster.JSON(s.Nodes))
	})
}

// restartWorkersWithRelease runs "upgrade restart-workers" with the clusteradm of the node's release.
func restartWorkersWithRelease(t *testing.T, n *cluster.Node) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), filepath.Join(n.Programs, "clusteradm"),
		"--socket", filepath.Join(n.Run, "clusterd.sock"), "upgrade", "restart-workers", "--wait", "3m").CombinedOutput()
	if err != nil {
		t.Fatalf("upgrade restart-workers: %v\n%s", err, out)
	}
}

// releaseHeldLocks closes the clients, and fails the test if one of them has lost its lock before.
func releaseHeldLocks(t *testing.T, clients ...*dlm.Client) {
	t.Helper()
	for _, client := range clients {
		select {
		case <-client.Lost():
			t.Fatal("a lock was lost")
		default:
		}
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
