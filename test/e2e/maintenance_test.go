package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	blockledger "github.com/blockhouse-san/blockhouse/test/ledger"
)

// expectExit runs a command on a node, checks its exit status, and returns its output.
func expectExit(t *testing.T, n *cluster.Node, want int, command string) string {
	t.Helper()
	out, err := n.Command(t.Context(), "clusteradm "+command)
	got := 0
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		got = exit.ExitCode()
	} else if err != nil {
		t.Fatal(err)
	}
	if got != want {
		t.Fatalf("%s: exit status %d, want %d:\n%s", command, got, want, out)
	}
	return out
}

// writeOnAllPaths starts a verifying writer on LUN 1 of a target. The returned function stops the
// writer and checks every block.
func writeOnAllPaths(t *testing.T, c *cluster.Cluster, iqn string) (verify func()) {
	t.Helper()
	var portals []string
	for _, n := range c.Nodes {
		portals = append(portals, n.IP+":3260")
	}
	dev, err := multipath.OpenURL(t.Context(), "iscsi://"+strings.Join(portals, ",")+"/"+iqn+"/1",
		multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.test:maintenance"}})
	if err != nil {
		t.Fatal(err)
	}
	led := blockledger.New(dev, 64)
	led.Load(2, 1, 10*time.Millisecond)
	halt := func() {
		if led.Running() {
			led.Halt()
		}
	}
	t.Cleanup(func() { halt(); _ = dev.Close() })
	return func() {
		t.Helper()
		halt()
		if _, ops := led.Since(); ops == 0 {
			t.Error("the writer completed no I/O")
		}
		if wrong := led.Verify(); len(wrong) > 0 {
			t.Errorf("the verifying writer found: %v", wrong)
		}
	}
}

// holdLock takes a cluster lock on a node, and returns the client that holds it.
func holdLock(t *testing.T, n *cluster.Node) *dlm.Client {
	t.Helper()
	client, err := dlm.TryOpen(t.Context(), filepath.Join(n.Run, dlm.SocketName))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	space, err := client.Space(t.Context(), "jobs")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := space.Lock(t.Context(), "backup-"+n.Name, dlm.EX); err != nil {
		t.Fatal(err)
	}
	return client
}

// TestDrain drains the leader, which serves a volume, and restarts it under a verifying writer.
func TestDrain(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	victim := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == victim })
	by, name := others[0], victim.Name
	iqn := by.OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 8 << 20, Replicas: 3, LUN: 1, Node: name})
	expectExit(t, by, 0, "volume create single --size 8M --node "+name)
	verify, lock := writeOnAllPaths(t, c, iqn), holdLock(t, victim)
	unsafe := func(command string, want ...api.ObstacleKind) {
		t.Helper()
		var d api.NodeDrain
		out := expectExit(t, by, 10, command+" -o json")
		if err := json.Unmarshal([]byte(out), &d); err != nil {
			t.Fatal(err, out)
		}
		for _, kind := range want {
			if !slices.ContainsFunc(d.Obstacles, func(b api.Obstacle) bool { return b.Kind == kind }) {
				t.Errorf("%s: no obstacle of kind %s: %s", command, kind, out)
			}
		}
	}
	await := func(what string, ok func(s api.Status, n api.Node) bool) {
		t.Helper()
		c.Wait(what, time.Minute, func() (bool, string) {
			s, err := by.Status()
			i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.Name == name })
			return err == nil && !s.Stale && i >= 0 && ok(s, s.Nodes[i]), fmt.Sprint(err, cluster.JSON(s))
		})
	}

	expectExit(t, by, 3, "node drain n9")
	unsafe("node drain --check "+name, api.ObstacleLeader, api.ObstaclePrimary)
	expectExit(t, by, 0, "node standby "+name)
	unsafe("node drain "+name, api.ObstacleLastReplica, api.ObstacleLock)
	expectExit(t, by, 0, "volume delete single --yes")
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	expectExit(t, by, 0, "node drain "+name)
	away := func(s api.Status, n api.Node) bool {
		return n.Drained && n.Standby && s.Health == api.HealthOK && s.Quorum.Leader != name && s.Volumes[0].Primary != name
	}
	await("the drained node serves nothing, and the cluster is healthy", away)
	expectExit(t, by, 9, "volume handover v1 --to "+name)
	unsafe("node drain --check "+by.Name, api.ObstacleQuorum)

	victim.Stop()
	await("the node is stopped", func(_ api.Status, n api.Node) bool { return n.Stopped })
	if out := expectExit(t, by, 0, "status"); strings.Contains(out, "node replace") || strings.Contains(out, "fenced") {
		t.Errorf("status treats the stopped node as failed:\n%s", out)
	}
	victim.Start()
	await("the node is still drained after its restart", away)
	expectExit(t, by, 0, "node undrain "+name)
	await("only the standby remains", func(_ api.Status, n api.Node) bool { return !n.Drained && n.Standby })
	verify()
}
