package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDeadDisk replaces the disk of one replica with an empty filesystem that is read-only at
// first. Status must name the replica and suggest a command. While the disk is read-only, that
// command must leave the volume unchanged. Once the disk is writable, it must rebuild the replica
// there, although no other node is free.
func TestDeadDisk(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	if _, err := api.Post[api.Volume](t.Context(), n1.API(), api.PathVolumes,
		api.VolumeCreate{Name: "v1", Size: 8 << 20, Replicas: 3, Node: "n1"}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	inSync := func(v *api.Volume) bool { return len(v.ISR) == 3 }
	waitVolume(ctx, t, c, n1.API(), "v1", "three replicas", inSync)

	n3.Stop()
	dir := filepath.Join(n3.Dir, "data", "volumes")
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	testproc.SmallFS(t, dir, "32m")
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	n3.Start()
	const command = "clusteradm volume replica replace v1 n3"
	c.Wait("status names the replica and a command", 40*time.Second, func() (bool, string) {
		s, err := n1.Status()
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemVolumeReplicaFailed && p.Name == "v1" &&
				strings.Contains(p.Cause, "n3 is out of sync: ") && strings.Contains(p.Cause, dir) && p.Command == command
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	if out, err := n1.Type(ctx, command); err == nil || !strings.Contains(out, "a test write to the disk of n3 failed") {
		t.Errorf("a replica was recreated on a disk that fails writes: %v: %s", err, out)
	}
	waitVolume(ctx, t, c, n1.API(), "v1", "n3 still has its replica", func(v *api.Volume) bool { return len(v.Replicas) == 3 })

	if err := unix.Mount("", dir, "", unix.MS_REMOUNT, ""); err != nil {
		t.Fatal(err)
	}
	if out, err := n1.Type(ctx, command); err != nil {
		t.Fatal(out)
	}
	waitVolume(ctx, t, c, n1.API(), "v1", "three replicas again", inSync)
	if out, err := n1.Command(ctx, command); err == nil {
		t.Errorf("an in-sync replica was discarded for a new one: %s", out)
	}
}
