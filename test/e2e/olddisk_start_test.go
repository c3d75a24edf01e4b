package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestOldDiskStartsAlone cuts the power of both machines that have a replica. The volume disk of
// one is rolled back to an older state, and that machine starts first. It must wait for the other
// machine, and a host must read its latest write.
func TestOldDiskStartsAlone(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	ctx := t.Context()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 32 << 20, Replicas: 2, Node: "n1", LUN: 1})
	volume := func() (v api.Volume) {
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			if s, err := n.Status(); err == nil && !s.Stale && len(s.Volumes) == 1 {
				return s.Volumes[0]
			}
		}
		return v
	}
	inSync := func() (v api.Volume) {
		t.Helper()
		c.Wait("both replicas in sync", 90*time.Second, func() (bool, string) {
			v = volume()
			return v.State == "ready" && len(v.ISR) == 2, cluster.JSON(v)
		})
		return v
	}
	inSync()

	put := func(b byte) {
		t.Helper()
		p := primaryPath(t, c, "v1", iqn)
		if res := p.exec(scsi.Write(0, block/512, true), bytes.Repeat([]byte{b}, block), nil); res.Err() != nil {
			t.Fatal(res.Err())
		}
	}
	put(1)
	old := c.Node("n1")
	data, before := filepath.Join(old.Dir, "data", "volumes"), filepath.Join(old.Dir, "before")
	old.Stop()
	copyData(t, data, before)
	old.Start()
	inSync()
	put(2)
	// The Raft log records a replica's data generation at most every 10 s (core.Options.AgeEvery).
	time.Sleep(13 * time.Second)

	// Both fail together, the primary first, so that neither is removed from the in-sync set.
	v := inSync()
	other := c.Node(v.ISR[0])
	if other == old {
		other = c.Node(v.ISR[1])
	}
	both := []*cluster.Node{old, other}
	if v.Primary == other.Name {
		slices.Reverse(both)
	}
	for _, n := range both {
		n.Signal(syscall.SIGSTOP)
	}
	for _, n := range both {
		n.PowerCut()
	}
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(before, data); err != nil {
		t.Fatal(err)
	}
	old.Start()
	c.Wait("the rolled-back replica reports why it is suspended", 60*time.Second, func() (bool, string) {
		v := volume()
		for _, r := range v.Members {
			if r.Node == old.Name && r.Role == "suspended" && strings.Contains(r.Why, "older state") {
				return true, ""
			}
			if r.Node == old.Name && r.Role == "serving" {
				t.Fatalf("%s serves: %s", r.Node, cluster.JSON(v))
			}
		}
		return false, cluster.JSON(v)
	})

	other.Start()
	inSync()
	p := primaryPath(t, c, "v1", iqn)
	got := make([]byte, block)
	if res := p.exec(scsi.Read(0, block/512), nil, got); res.Err() != nil || got[0] != 2 {
		t.Errorf("a host reads % x, and wrote 02: %v", got[:4], fmt.Sprint(res.Err()))
	}
}
