package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestBackupsDuringAnUpgrade lets a leader of each version run backups and restores on a node of the
// other version.
func TestBackupsDuringAnUpgrade(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	old := release.Previous(t).Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.Programs = old
		n.UseRealBootID() // the release ignores a simulated one, so an upgrade would look like a reboot
	}
	c.Up()
	follower := c.Nodes[2]
	install := func(n *cluster.Node, programs string) {
		t.Helper()
		n.Replace()
		n.Programs = programs
		n.Start()
		c.WaitForVoters()
	}
	// run repeats a command, because the cluster refuses some right after a restart.
	run := func(format string, args ...any) {
		t.Helper()
		command := "clusteradm " + fmt.Sprintf(format, args...)
		c.Wait(command+" succeeds", 3*time.Minute, func() (bool, string) {
			out, err := follower.Command(t.Context(), command)
			return err == nil, out
		})
	}
	repository, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	want := bytes.Repeat([]byte("contents"), 4<<20/8)
	if err := os.WriteFile(image, want, 0o600); err != nil {
		t.Fatal(err)
	}
	run("volume import v1 %s --node %s", image, follower.Name)
	run("backup repository add r %s --node %s", repository, follower.Name)
	run("schedule add backup s --when monthly --repository r --volume v1 --keep 1 --full-every 1 --verify")

	for i, programs := range [][]string{{old, old, ""}, {"", "", old}} {
		for j, n := range c.Nodes {
			if n.Programs != programs[j] {
				install(n, programs[j])
			}
		}
		for c.Leader() == follower {
			install(follower, follower.Programs)
		}
		run("backup create r v1")
		run("schedule run s --wait")
		backups, err := os.ReadDir(filepath.Join(repository, "manifests"))
		if err != nil || len(backups) == 0 {
			t.Fatalf("the repository has no backup: %v", err)
		}
		exported := filepath.Join(t.TempDir(), "exported")
		run("backup restore r %s restored%d", backups[len(backups)-1].Name(), i)
		run("volume export restored%d %s", i, exported)
		if got, err := os.ReadFile(exported); err != nil || !bytes.Equal(got, want) {
			t.Errorf("round %d: the restored volume differs: %v", i, err)
		}
	}
}
