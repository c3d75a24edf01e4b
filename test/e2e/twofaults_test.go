package e2e

import (
	"bytes"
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
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestForcePromoteOlderReplica lets two replicas fall behind, one after the other, and permanently loses
// the only in-sync replica. Force-promoting the older replica must be refused with a hint that
// leads to the newer one.
func TestForcePromoteOlderReplica(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast"))
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	dir := filepath.Join(n2.Dir, "data", "volumes")
	testproc.SmallFS(t, dir, "32m")
	c.Up()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	if _, err := api.Post[api.Volume](ctx, n1.API(), api.PathVolumes,
		api.VolumeCreate{Name: "v1", Size: 8 << 20, Replicas: 3, Node: "n1"}); err != nil {
		t.Fatal(err)
	}
	inSync := func(n int) func(v *api.Volume) bool { return func(v *api.Volume) bool { return len(v.ISR) == n } }
	waitVolume(ctx, t, c, n1.API(), "v1", "three replicas", inSync(3))

	mount := func(flags uintptr) {
		t.Helper()
		n2.Stop()
		if err := unix.Mount("", dir, "", unix.MS_REMOUNT|flags, ""); err != nil {
			t.Fatal(err)
		}
		n2.Start()
	}
	mount(unix.MS_RDONLY)
	c.Wait("n2 votes again, and its replica is out of sync", 60*time.Second, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && len(s.Quorum.Online) == 3 && len(s.Volumes) == 1 && len(s.Volumes[0].ISR) == 2,
			fmt.Sprint(err, cluster.JSON(s))
	})
	n3.Stop()
	waitVolume(ctx, t, c, n1.API(), "v1", "one replica is in sync", inSync(1))
	n1.Kill()
	mount(0)
	n3.Start()

	const newer = "clusteradm volume recover v1 --from n3"
	c.Wait("status names the newer replica", 60*time.Second, func() (bool, string) {
		s, err := n2.Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Kind == "volume" && p.Name == "v1" && strings.Contains(p.Action, newer)
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	if out, err := n2.Type(ctx, "clusteradm fence_manual n1"); err != nil {
		t.Fatal(out)
	}
	out, err := n2.Type(ctx, "clusteradm volume recover v1 --from n2")
	if err != nil || !strings.Contains(out, "volume v1: the replica on n3 is newer than the replica on n2") {
		t.Fatalf("%v: %s", err, out)
	}
	t.Log(out)
	waitVolume(ctx, t, c, n2.API(), "v1", "n3 serves, and n2 is resynchronized from it", func(v *api.Volume) bool {
		return v.Primary == "n3" && len(v.ISR) == 2
	})
}

// TestFullDiskAndPowerCut makes a write fail for lack of space on one replica's disk just as the
// machine with the other replica loses power. The volume must recover automatically with all
// acknowledged writes.
func TestFullDiskAndPowerCut(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast"))
	n1, n2 := c.Nodes[0], c.Nodes[1]
	dir := filepath.Join(n1.Dir, "data", "volumes")
	testproc.SmallFS(t, dir, "32m")
	c.Up()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	iqn := n1.OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 2, Node: "n1,n2", LUN: 1})
	whole := func(v *api.Volume) bool { return len(v.ISR) == 2 && v.Health == api.HealthOK }
	waitVolume(ctx, t, c, n1.API(), "v1", "two replicas", whole)

	p := newPath(t, c, n1, "iqn.2026-11.test:a", iqn)
	data := bytes.Repeat([]byte("acknowledged...."), 256)
	if err := p.exec(scsi.Write(0, 8, false), data, nil).Err(); err != nil {
		t.Fatal(err)
	}
	ballast := filepath.Join(dir, "ballast")
	if err := testproc.Fill(ballast); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		big := make([]byte, 1<<20)
		big[0] = 1
		cdb := scsi.Write(16384, 2048, false)
		_, _ = p.s.Exec(ctx, 1, cdb.Bytes(), scsi.DirOut, big, nil) // this write need not succeed
	}()
	n2.PowerCut()
	<-ended
	n2.Start()

	waitVolume(ctx, t, c, n1.API(), "v1", "a node serves the volume", func(v *api.Volume) bool {
		return slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Role == "serving" })
	})
	p = primaryPath(t, c, "v1", iqn)
	got := make([]byte, len(data))
	if err := p.exec(scsi.Read(0, 8), nil, got).Err(); err != nil || !bytes.Equal(got, data) {
		t.Errorf("what was acknowledged is gone: %v, %q", err, got[:16])
	}
	if err := os.Remove(ballast); err != nil {
		t.Fatal(err)
	}
	waitVolume(ctx, t, c, n1.API(), "v1", "two replicas again", whole)
}
