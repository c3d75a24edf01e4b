package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// counter is an init script that appends to a file under a lock for as long as it runs. It records
// a violation if another instance runs at the same time. The action status tests a second lock, so that it never
// looks like another instance.
const counter = `#!/bin/sh
case $1 in
start) setsid sh -c 'flock -n -E 99 DIR/lock flock DIR/running sh -c "while :; do echo; sleep 0.02; done >>DIR/count"; test $? != 99 || echo two >>DIR/two' & ;;
status) ! flock -n DIR/running true ;;
esac
`

// installCounter writes the script counter to a new directory, and returns its path. The script opens its files
// only once, because a file that it created again would make the removal of the directory fail.
func installCounter(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	script := filepath.Join(dir, "counter")
	if err := os.WriteFile(script, []byte(strings.ReplaceAll(counter, "DIR", dir)), 0o755); err != nil {
		t.Fatal(err)
	}
	return script
}

// TestServiceMoves runs a service on one of three nodes. The service must move on request and when
// its node is killed, even without power fencing. Two instances must never run at once.
func TestServiceMoves(t *testing.T) {
	t.Parallel()
	script := installCounter(t)
	dir := filepath.Dir(script)
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	leader := func() *api.Client { return c.Leader().API() }
	started := func(what string, on func(node string) bool) (node string) {
		t.Helper()
		c.Wait(what, time.Minute, func() (bool, string) {
			s, err := api.Get[api.Service](t.Context(), leader(), api.PathServices+"/count")
			node = s.Node
			return err == nil && s.State == api.ServiceStarted && on(s.Node), cluster.JSON(s)
		})
		return node
	}
	size := func() int64 {
		f, err := os.Stat(filepath.Join(dir, "count"))
		if err != nil {
			return 0
		}
		return f.Size()
	}
	counts := func() {
		t.Helper()
		was := size()
		c.Wait("it counts", time.Minute, func() (bool, string) { return size() > was, "the counter does not advance" })
	}

	// The target of this LUN fences a dead node and is never the victim itself, so no manual
	// confirmation is needed.
	target := c.Nodes[0].OpenTarget(t.Context(), "disks")
	if _, err := api.Post[api.LUN](t.Context(), leader(), api.PathLUNs,
		api.LUNCreate{Target: target, Volume: "v", Size: 1 << 20, Replicas: 1, Node: c.Nodes[2].Name, LUN: -1}); err != nil {
		t.Fatal(err)
	}
	_, err := api.Post[api.Service](t.Context(), leader(), api.PathServices, api.ServiceAdd{Name: "count",
		// The nodes share one kernel, so a probe would see the lock of another node.
		Settings:  api.ServiceEdit{Policy: api.ServicePolicy{NoProbe: new(true)}},
		Resources: []api.ServiceResource{{Type: "script", Name: "counter", Params: map[string]string{"path": script}}}})
	if err != nil {
		t.Fatal(err)
	}
	first := started("it starts", func(string) bool { return true })
	counts()

	// The node keeps the service if its control process restarts within the lease, which
	// node/worker/services tests. A busy machine may take longer, so the service may move here.
	n := c.Node(first)
	n.KillControl()
	n.Start()
	first = started("it runs", func(string) bool { return true })

	to := c.Nodes[0].Name
	if to == first {
		to = c.Nodes[1].Name
	}
	move := func() {
		t.Helper()
		if _, err := api.Post[api.Service](t.Context(), leader(), api.PathServices+"/count",
			api.ServiceChange{To: to}); err != nil {
			t.Fatal(err)
		}
		started("it moves", func(s string) bool { return s == to })
		counts()
	}
	move()

	c.Node(to).Stop()
	started("it leaves a node that is stopped", func(s string) bool { return s != to })
	counts()
	c.Node(to).Start()
	c.Wait("the node is back", time.Minute, func() (bool, string) {
		s, err := c.Leader().Status()
		i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.Name == to })
		return err == nil && i >= 0 && s.Nodes[i].State == api.NodeOnline, cluster.JSON(s.Nodes)
	})
	move()

	c.Node(to).Kill()
	started("it runs without its node", func(s string) bool { return s != to })
	counts()
	if _, err := os.Stat(filepath.Join(dir, "two")); err == nil {
		t.Error("two of it ran at the same time")
	}
	yes := true
	if _, err := api.Post[api.Service](t.Context(), leader(), api.PathServices+"/count",
		api.ServiceChange{Disabled: &yes}); err != nil {
		t.Fatal(err)
	}
	c.Wait("it ends", time.Minute, func() (bool, string) {
		s, err := api.Get[api.Service](t.Context(), leader(), api.PathServices+"/count")
		return err == nil && s.State == api.ServiceDisabled && s.Node == "", cluster.JSON(s)
	})
}
