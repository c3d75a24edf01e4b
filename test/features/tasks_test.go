package features

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestTaskCommands waits for tasks through a restart of the leader, and stops others, on a follower.
func TestTaskCommands(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	leader, n := c.Leader(), c.Nodes[0]
	if n == leader {
		n = c.Nodes[1]
	}
	run := func(command string) string {
		t.Helper()
		return strings.TrimSpace(runOnce(t, n, command))
	}
	exits := func(want int, text, command string) {
		t.Helper()
		out, err := n.Command(t.Context(), "clusteradm "+command)
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != want || !strings.Contains(out, text) {
			t.Fatalf("%s: %v, want exit %d and %q: %s", command, err, want, text, out)
		}
	}
	exits(3, "not found", "task wait scrub/nothing")
	exits(3, "not found", "task stop scrub/nothing")

	run("volume import db " + filledImage(t, 8) + " --replicas 1 --integrity --node " + n.Name)
	run("volume scrub db --rate 64K")
	exits(6, "continues", "task wait scrub/db --timeout 1s")
	run("task stop scrub/db")
	exits(4, "stopped", "task wait scrub/db")

	// With a second replica, a request for a scrub starts a comparison, but a stop must still reach the scrub.
	run("volume import grown " + filledImage(t, 16) + " --replicas 1 --integrity --node " + n.Name)
	run("volume scrub grown --rate 64K")
	run("volume replica add grown " + leader.Name)
	await(t, c, api.PathVolumes+"/grown", "two replicas are in sync", func(v api.Volume) bool { return len(v.ISR) == 2 })
	run("task stop scrub/grown")
	exits(4, "stopped", "task wait scrub/grown")

	dir := filepath.Join(t.TempDir(), "mounted")
	rename := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	rename(t.TempDir(), dir)
	run("backup repository add r " + dir + " --node " + n.Name)
	rename(dir, dir+".away")
	stopped := "backup/" + run("backup create r db --no-wait -o name")
	run("task stop " + stopped)
	exits(4, "was stopped", "task wait "+stopped)

	id := "backup/" + run("backup create r db --no-wait -o name")
	waiters := map[*cluster.Node]*exec.Cmd{}
	for _, at := range []*cluster.Node{n, leader} {
		waiters[at] = startWait(t, c, at, id)
	}
	leader.Stop()
	c.Wait("another node leads", time.Minute, func() (bool, string) {
		s, err := n.Status()
		return err == nil && !s.Stale && s.Quorum.Leader != "" && s.Quorum.Leader != leader.Name, fmt.Sprint(err, s.Quorum)
	})
	leader.Start()
	rename(dir+".away", dir)
	for at, cmd := range waiters {
		if err := cmd.Wait(); err != nil {
			t.Errorf("task wait on %s: %v", at.Name, err)
		}
	}
	if out := run("task show " + id); !strings.Contains(out, string(api.TaskDone)) {
		t.Errorf("task show: %s", out)
	}
}

// startWait starts "task wait", and returns when the command has found that its task is waiting.
func startWait(t *testing.T, c *inprocess.Cluster, n *cluster.Node, id string) *exec.Cmd {
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := exec.CommandContext(t.Context(), filepath.Join(cluster.Bin(t), "clusteradm"), "task", "wait", id, "--timeout", "3m",
		"--socket", filepath.Join(n.Run, "clusterd.sock"))
	cmd.Stderr = out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.Wait("task wait reports the cause", time.Minute, func() (bool, string) {
		text, _ := os.ReadFile(out.Name())
		return strings.Contains(string(text), "waiting: "), string(text)
	})
	return cmd
}
