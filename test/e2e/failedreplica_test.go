package e2e

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// failedReplica is a cluster whose volumes have one replica on n1, whose disk can fail, and one on n2.
type failedReplica struct {
	*cluster.Cluster
	t    *testing.T
	ctx  context.Context
	disk *testproc.Disk // n1's volume disk
	iqns map[string]string
	data []byte // written at the start of each volume
}

func newFailedReplica(ctx context.Context, t *testing.T, volumes ...string) *failedReplica {
	t.Helper()
	x := &failedReplica{Cluster: cluster.New(t, 3, cluster.Profile("fast")), t: t, ctx: ctx, iqns: map[string]string{}}
	n1 := x.Nodes[0]
	below := filepath.Join(n1.Dir, "platter")
	testproc.SmallFS(t, below, "64m")
	x.disk = testproc.FailingFS(t, filepath.Join(n1.Dir, "data", "volumes"), below)
	x.Up()
	x.data = bytes.Repeat([]byte("acknowledged...."), 256)
	for _, v := range volumes {
		x.iqns[v] = n1.OpenTarget(ctx, v)
		q := api.LUNCreate{Target: x.iqns[v], Volume: v, Size: 8 << 20, Replicas: 2, Node: "n1,n2", LUN: 1}
		if _, err := api.Post[api.LUN](ctx, n1.API(), api.PathLUNs, q); err != nil {
			t.Fatal(err)
		}
		x.served(v, 2)
	}
	for _, v := range volumes { // write last, so that nothing is flushed before the power cut
		if err := x.path(v).exec(scsi.Write(0, 8, false), x.data, nil).Err(); err != nil {
			t.Fatal(err)
		}
	}
	return x
}

func (x *failedReplica) path(volume string) *path {
	x.t.Helper()
	v := waitVolume(x.ctx, x.t, x.Cluster, x.Nodes[2].API(), volume, volume+" is served", func(v *api.Volume) bool {
		return slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Role == "serving" })
	})
	return newPath(x.t, x.Cluster, x.Node(v.Primary), "iqn.2026-11.test:a", x.iqns[volume])
}

// served waits until a volume is served and has the given number of in-sync replicas.
func (x *failedReplica) served(volume string, copies int) {
	x.t.Helper()
	what := fmt.Sprintf("%s has %d replicas", volume, copies)
	waitVolume(x.ctx, x.t, x.Cluster, x.Nodes[2].API(), volume, what, func(v *api.Volume) bool {
		return len(v.ISR) == copies && v.Health != api.HealthFaulted
	})
}

// kept checks that the volume still has the acknowledged data.
func (x *failedReplica) kept(volume string) {
	x.t.Helper()
	got := make([]byte, len(x.data))
	if err := x.path(volume).exec(scsi.Read(0, 8), nil, got).Err(); err != nil || !bytes.Equal(got, x.data) {
		x.t.Errorf("what was acknowledged on %s is gone: %v, %q", volume, err, got[:16])
	}
}

// waitForAdvice waits until status suggests the given action for a volume.
func (x *failedReplica) waitForAdvice(volume, action string) {
	x.t.Helper()
	x.Wait("status advises for "+volume+": "+action, 40*time.Second, func() (bool, string) {
		s, err := x.Nodes[2].Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Kind == "volume" && p.Name == volume && strings.Contains(p.Action, action)
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
}

// TestDeadDiskAndPowerCut fails the disk of one replica while the machine with the other replica
// loses power. Everything except the disk is then restarted. Status must offer two remedies:
// repairing the disk, which loses nothing, or promoting the other replica, which requires giving up
// the dead one by name.
func TestDeadDiskAndPowerCut(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	x := newFailedReplica(ctx, t, "v1", "v2")
	n1, n2, n3 := x.Nodes[0], x.Nodes[1], x.Nodes[2]
	x.disk.Die()
	pauseAll(n1, n2) // n2 must not take over
	n1.Kill()
	n2.PowerCut()
	n1.Start()
	n2.Start()

	const force = "clusteradm volume recover v2 --from n2"
	for _, v := range []string{"v1", "v2"} {
		x.waitForAdvice(v, "mount or repair the disk on n1; if that is impossible, discard the writes that exist only on n1: "+
			"clusteradm volume recover "+v+" --from n2 --give-up n1")
	}
	if out, err := n3.Command(ctx, force+" --confirm v2"); err == nil || !strings.Contains(out, "Add --give-up n1") {
		t.Errorf("the replica on n1 was given up without --give-up: %v: %s", err, out)
	}
	if out, err := n3.Type(ctx, "clusteradm volume replica remove v2 n1 --yes"); err == nil &&
		!strings.Contains(out, "To recover: ") {
		t.Errorf("the replica that n2 is waiting for was removed: %s", out)
	}
	if out, err := n3.Type(ctx, force+" --give-up n1"); err != nil {
		t.Fatal(out)
	}
	x.kept("v2")

	x.disk.Repair()
	x.kept("v1")
	x.served("v1", 2)
	x.served("v2", 2)
}

// TestOnlyInSyncReplicaOnFailedDisk fails the disk of the only in-sync replica after the other replica
// has fallen behind. Following the advice of status must bring the volume back on the stale
// replica.
func TestOnlyInSyncReplicaOnFailedDisk(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	x := newFailedReplica(ctx, t, "v1")
	n1, n2, n3 := x.Nodes[0], x.Nodes[1], x.Nodes[2]
	n2.PowerCut()
	x.served("v1", 1)
	x.disk.Die()
	n1.Kill()
	n1.Start()
	n2.Start()

	const force = "clusteradm volume recover v1 --from n2"
	x.waitForAdvice("v1", "mount or repair the disk on n1; if that is impossible, power off n1, "+
		"confirm that with clusteradm fence_manual n1, and force-promote the replica on n2, which is missing writes: "+force)
	n1.Shutdown()
	if out, err := n3.Type(ctx, "clusteradm fence_manual n1"); err != nil {
		t.Fatal(out)
	}
	newPath(t, x.Cluster, n2, "iqn.2026-11.test:waiting", x.iqns["v1"])
	if out, err := n3.Command(ctx, force+" --confirm v1"); err == nil || !strings.Contains(out, "test:waiting is logged in") {
		t.Fatalf("an outdated replica was promoted under a host: %v: %s", err, out)
	}
	if out, err := n3.Type(ctx, force+" --force"); err != nil || strings.Contains(out, "has not reported the state of its replica") ||
		strings.Contains(out, "--give-up") {
		t.Fatal(out)
	}
	x.kept("v1")
}
