package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestOldWorkers upgrades as a package does, which leaves the old storage workers running. Status
// must list them, and operations that they would handle incorrectly must be refused until they are
// restarted. Workers that know cluster format 4 handle all of these operations.
func TestOldWorkers(t *testing.T) {
	t.Parallel()
	release.Each(t, func(t *testing.T, from release.Release) {
		old := from.Bin(t)
		cluster.Bin(t)
		c, ctx := cluster.New(t, 3, cluster.Profile("fast")), t.Context()
		n1 := c.Nodes[0]
		for _, n := range c.Nodes {
			n.Programs = old
		}
		c.Up()
		c.CreateLUN(api.LUNCreate{Target: n1.OpenTarget(ctx, "disks"), Volume: "v1", Size: 8 << 20, Replicas: 3,
			Integrity: true, LUN: 1})
		says := func(command, want string) {
			t.Helper()
			c.Wait(command+" says "+want, time.Minute, func() (bool, string) {
				out, _ := n1.Command(ctx, "clusteradm "+command)
				return strings.Contains(out, want), out
			})
		}
		for _, n := range c.Nodes {
			n.Programs = ""
			n.Replace()
			n.Start()
		}
		const grow, refused = "volume resize v1 --size 200G", "still runs an old version"
		if from.Format < 3 {
			says(grow, "needs cluster format 3")
		}
		if from.Format < machines.Format {
			says("upgrade run", fmt.Sprintf("cluster format %d is now active", machines.Format))
		}
		says("status", "these workers still run the old version: storage")
		if from.Format < 3 {
			says(grow, refused)
			says("volume cache v1 --mode write-through", refused)
		} else {
			expectExit(t, n1, 0, "volume cache v1 --mode write-through")
		}
		if from.Format < 2 {
			says("volume verify v1", refused)
			says("volume limit v1 --iops 500", refused)
		} else {
			says("volume verify v1", "has started")
		}
		if from.Format >= 3 {
			says("volume resize v1 --size 130G", "130 GiB")
		}
		const minimum = "volume min-in-sync v1 --replicas 2"
		if from.Format < 4 {
			says(minimum, refused)
		} else {
			expectExit(t, n1, 0, minimum)
		}

		for _, n := range c.Nodes {
			n.Stop()
			n.Start()
		}
		if from.Format < 2 {
			c.Wait("the upgrade has verified the volume", time.Minute, func() (bool, string) {
				v, err := api.Get[api.Volume](ctx, n1.API(), api.PathVolumes+"/v1")
				return err == nil && v.Compared != nil && v.Compared.State == "done", fmt.Sprint(err, cluster.JSON(v))
			})
		}
		says(grow, "200 GiB")
		if _, status := n1.Told(ctx); strings.Contains(status, "old version") {
			t.Errorf("status still lists old workers:\n%s", status)
		}
	})
}
