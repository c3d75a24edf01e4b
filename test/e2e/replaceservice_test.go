package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestNodeThatMayRunAServiceIsNotReplaced loses a node on which a service has failed to stop. Target-level
// fencing does not prove that the service has stopped, so the replacement needs a manual confirmation.
func TestNodeThatMayRunAServiceIsNotReplaced(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	script := filepath.Join(t.TempDir(), "stuck")
	text := "#!/bin/sh\ncase $1 in start) touch $0.on;; stop) test ! -e $0.on;; status) test -e $0.on || exit 3;; esac\n"
	if err := os.WriteFile(script, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
	c.CreateLUN(api.LUNCreate{Target: n1.OpenTarget(t.Context(), "disks"), Volume: "v", Size: 1 << 20, Replicas: 3, LUN: 1})
	admOn(t, n1, "service", "add", "app", "--script", script, "--nodes", "n3")
	// expect repeats a command until its output contains want.
	expect := func(command, want string) {
		t.Helper()
		c.Wait(command, 2*time.Minute, func() (bool, string) {
			out, _ := n1.Command(t.Context(), "clusteradm "+command)
			return strings.Contains(out, want), out
		})
	}
	expect("service list", "started")
	if out, err := n1.Command(t.Context(), "clusteradm service stop app"); err == nil {
		t.Fatalf("the service has stopped:\n%s", out)
	}

	n3.PowerCut()
	expect("node replace n3 --yes --timeout 4s", "may still be running these services: app")
	if v, err := api.Get[api.Volume](t.Context(), n1.API(), api.PathVolumes+"/v"); err != nil || len(v.Replicas) != 3 {
		t.Fatalf("the refused command has changed the volume: %v, %s", err, cluster.JSON(v))
	}
	admOn(t, n1, "fence_manual", "n3", "--yes-i-reset-it", "n3")
	expect("node replace n3 --yes", "node n3 was removed")
}
