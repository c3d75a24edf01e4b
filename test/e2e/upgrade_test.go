package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestRollingUpgrade upgrades a cluster from the previous release, one node at a time,
// and checks that the two versions work together. If the release has an older cluster
// format, the new format must wait for the last node, and must then lock the release out.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	from := release.Previous(t)
	old := from.Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.Programs = old
		n.UseRealBootID()
	}
	c.Up()
	newFormat := from.Format < machines.Format
	lun(t, c, "n3", 16<<20)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	change := func(by *cluster.Node) {
		t.Helper()
		if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Token, error) {
			return api.Post[api.Token](ctx, by.API(), api.PathTokens, api.TokenCreate{})
		}); err != nil {
			t.Fatalf("a change through %s: %v", by.Name, err)
		}
	}
	run := func(by *cluster.Node) error {
		_, err := api.Post[api.Done](ctx, by.API(), api.PathUpgrade, struct{}{})
		return err
	}
	healthy := func(n *cluster.Node) {
		t.Helper()
		c.Wait(n.Name+" is back, with its workers", 60*time.Second, func() (bool, string) {
			s, err := n.Status()
			ok := err == nil && !s.Stale && len(s.Quorum.Online) == 3
			for _, x := range s.Nodes {
				ok = ok && x.State == api.NodeOnline && x.Workers["storage"].State == "serving" &&
					x.Workers["locks"].State == "serving"
			}
			return ok, fmt.Sprint(err, cluster.JSON(s.Nodes))
		})
	}

	for i, n := range []*cluster.Node{c.Nodes[2], c.Nodes[1], c.Nodes[0]} {
		if i == 1 {
			n.Replace() // its workers keep running the old binary
		} else {
			n.Stop()
		}
		n.Programs = ""
		n.Start()
		healthy(n)
		// The leader serves the status request, possibly before the node has reconnected to its
		// workers.
		want := map[bool][]string{true: {"storage", "locks"}}[i == 1]
		c.Wait(fmt.Sprintf("%s runs the old workers %v", n.Name, want), time.Minute, func() (bool, string) {
			u, err := api.Get[api.Upgrade](ctx, n.API(), api.PathUpgrade)
			at := slices.IndexFunc(u.Nodes, func(x api.UpgradeNode) bool { return x.Name == n.Name })
			return err == nil && at >= 0 && slices.Equal(u.Nodes[at].OldWorkers, want), fmt.Sprint(err, cluster.JSON(u.Nodes))
		})
		for _, by := range c.Nodes {
			change(by)
		}
		if i == 2 {
			break
		}
		locksExclude(ctx, t, c, n, c.Nodes[0])
		locksExclude(ctx, t, c, c.Nodes[0], n)
		err := run(n)
		if newFormat && (err == nil || api.AsError(err).Code != api.CodeRefused || !strings.Contains(err.Error(), "n1 (")) ||
			!newFormat && err != nil {
			t.Errorf("upgrade run with %d of 3 nodes upgraded: %v", i+1, err)
		}
	}

	last := c.Nodes[0]
	c.Wait("the current format is possible", 30*time.Second, func() (bool, string) {
		s, err := last.Status()
		return err == nil && s.Format == api.Format{InForce: from.Format, Possible: machines.Format,
			Known: machines.Format}, fmt.Sprint(err, s.Format)
	})
	if err := run(last); err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		c.Wait(n.Name+" has the new format", 30*time.Second, func() (bool, string) {
			u, err := api.Get[api.Upgrade](ctx, n.API(), api.PathUpgrade)
			return err == nil && u.Format.InForce == machines.Format && len(u.Missing) == 0 &&
					!slices.ContainsFunc(u.Nodes, func(x api.UpgradeNode) bool {
						return x.Version == "" || x.Format != machines.Format
					}),
				fmt.Sprint(err, cluster.JSON(u))
		})
		change(n)
	}
	if err := run(last); err != nil {
		t.Errorf("the second run: %v", err)
	}
	for _, n := range c.Nodes {
		double := anotherKey(t, last, n.Name)
		c.Wait("the name of "+n.Name+" belongs to its key", 30*time.Second, func() (bool, string) {
			said := getAPI(t, &double.Cert, "99", last)
			return strings.Contains(said, "a machine that was removed as node "+n.Name+";"), said
		})
	}
	for _, n := range c.Nodes {
		healthy(n)
		change(n)
	}

	late := c.Add("n4")
	late.Programs = old
	late.WriteConfig("")
	late.Start()
	if !newFormat {
		late.Join(last)
		allOnline(c, last)
		return
	}
	tok, err := api.Post[api.Token](ctx, last.API(), api.PathTokens, api.TokenCreate{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = api.Post[api.Done](ctx, late.API(), api.PathJoin, api.Join{Token: tok.Secret, Address: last.IP + ":7420"})
	want := fmt.Sprintf("supports cluster formats up to %d, but the cluster uses format %d", from.Format, machines.Format)
	if err == nil || api.AsError(err).Code != api.CodeRefused || !strings.Contains(err.Error(), want) {
		t.Errorf("join of a node with an old version: %v", err)
	}
}

// locksExclude checks that a lock held on one node is refused on the other node. Each node uses
// the clusteradm of its own version.
func locksExclude(ctx context.Context, t *testing.T, c *cluster.Cluster, holder, other *cluster.Node) {
	t.Helper()
	lock := func(n *cluster.Node, name, wait string) []string {
		return []string{filepath.Join(cmp.Or(n.Programs, cluster.Bin(t)), "clusteradm"),
			"--socket", filepath.Join(n.Run, "clusterd.sock"), "lock", "run", name, "--wait", wait, "--"}
	}
	// The other node first takes a free lock, which proves that its lock manager works.
	args := slices.Concat(lock(holder, "held", "1m"), lock(other, "free", "1m"), lock(other, "held", "0"),
		[]string{"echo", "granted twice"})
	c.Wait(other.Name+" is refused the lock that "+holder.Name+" holds", 90*time.Second, func() (bool, string) {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		out, err := cmd.CombinedOutput()
		if err == nil {
			t.Fatalf("%s and %s hold the same lock: %s", holder.Name, other.Name, out)
		}
		return cmd.ProcessState.ExitCode() == lockBusy, fmt.Sprintf("%v: %s", err, out)
	})
}

// lockBusy is the exit status of "lock run" if another process holds the lock.
const lockBusy = 124

// TestJoinsDuringAnUpgrade checks that nodes of either version can join through nodes of either
// version while the cluster format of the release is in force.
func TestJoinsDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	from := release.Previous(t)
	old := from.Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 1)
	first := c.Nodes[0]
	first.Programs = old
	first.Start()
	first.Init()
	join := func(name, programs string) *cluster.Node {
		n := c.Add(name)
		n.Programs = programs
		n.Start()
		n.Join(first)
		return n
	}
	join("n2", "")
	first.Stop()
	first.Programs = ""
	first.Start()
	c.Leader()
	join("n3", old)
	join("n4", "")
	allOnline(c, first)
	if s, err := first.Status(); err != nil || s.Format.InForce != from.Format {
		t.Errorf("%v: format %+v", err, s.Format)
	}
}
