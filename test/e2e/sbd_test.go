package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/qdisk"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// zeros creates a zero-filled file that simulates a shared disk.
func zeros(t *testing.T, name string, size int64) string {
	t.Helper()
	p := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(p, make([]byte, size), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

// TestSharedDisks checks that a node whose heuristics fail gives up its leadership, and that the
// eviction of a dead node mentions its silence on the quorum disk. If target-level fencing is not
// enough, the dead node is fenced through its sbd mailbox, but not before msgwait has elapsed.
func TestSharedDisks(t *testing.T) {
	t.Parallel()
	powerFenceCases(t, sharedDisks)
}

func sharedDisks(t *testing.T, prepare func(*cluster.Cluster)) {
	c := cluster.New(t, 3, cluster.Profile("fast"))
	quorum, mail, dir := zeros(t, "qdisk", qdisk.Size), zeros(t, "sbd", 1<<20), t.TempDir()
	for _, n := range c.Nodes {
		n.WriteConfig(fmt.Sprintf("[qdisk]\ndevice = %q\n[[qdisk.heuristic]]\nprogram = \"test ! -e %s\"\ninterval "+
			"= \"300ms\"\ntko = 2\n", quorum, filepath.Join(dir, n.Name)))
	}
	c.Up()
	n1 := c.Node("n1")
	status := func() api.Status {
		s, err := n1.Status()
		if err != nil {
			t.Log(err)
		}
		return s
	}
	id, err := uuid.Parse(status().UUID)
	if err != nil {
		t.Fatal(err)
	}
	if err := qdisk.Create(quorum, id, false); err != nil {
		t.Fatal(err)
	}
	c.Wait("all nodes alive on the quorum disk", 30*time.Second, func() (bool, string) {
		s, on := status(), 0
		for _, n := range s.Nodes {
			if d := n.QuorumDisk; d != nil && d.State == api.QDiskAlive && d.SeesLeader && d.Score == 1 && d.MinScore == 1 {
				on++
			}
		}
		return on == 3, cluster.JSON(s.Nodes)
	})

	unfit := c.Leader().Name
	if err := os.WriteFile(filepath.Join(dir, unfit), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Wait(unfit+" is no longer the leader, and status reports why", 30*time.Second, func() (bool, string) {
		s := status()
		return s.Quorum.Leader != "" && s.Quorum.Leader != unfit &&
			cluster.Problem(s, api.ProblemNodeHeuristicsFailing, unfit) != nil, cluster.JSON(s.Problems)
	})
	if err := os.Remove(filepath.Join(dir, unfit)); err != nil {
		t.Fatal(err)
	}

	prepare(c)
	box, err := sbd.Open(mail, true)
	if err != nil {
		t.Fatal(err)
	}
	defer box.Close()
	times := sbd.Timeouts{Watchdog: time.Second, MsgWait: 2 * time.Second}
	if _, err := box.Create(times, uuid.New(), false); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	a := n1.API()
	dev, err := retryIfUnknown(t, func(ctx context.Context) (api.FenceDevice, error) {
		return api.Post[api.FenceDevice](ctx, a, api.PathFenceDevices, api.FenceDeviceSet{Name: "pill", Agent: "sbd",
			Params: map[string]string{"devices": mail}, Replace: true})
	})
	if err != nil || dev.TimeoutNS != times.MsgWait+10*time.Second {
		t.Fatalf("%+v, %v", dev, err)
	}
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.FenceMethods, error) {
		return api.Post[api.FenceMethods](ctx, a, api.PathFenceMethods,
			api.FenceMethods{Node: "n3", Methods: []api.FenceMethod{{Name: "disk", Uses: []api.FenceUse{{Device: "pill"}}}}})
	}); err != nil {
		t.Fatal(err)
	}
	if x, err := api.Post[api.FenceTested](ctx, a, api.PathFenceTest, api.FenceTest{Node: "n3"}); err != nil || x.OK ||
		!strings.Contains(cluster.JSON(x), "has no slot") {
		t.Errorf("test of a node that has no mailbox: %s, %v", cluster.JSON(x), err)
	}
	slot, err := box.Allocate(ctx, env.Real{}, "n3") // as n3's clusterd or sbd would
	if err != nil {
		t.Fatal(err)
	}
	if x, err := api.Post[api.FenceTested](ctx, a, api.PathFenceTest, api.FenceTest{Node: "n3"}); err != nil || !x.OK {
		t.Errorf("test: %s, %v", cluster.JSON(x), err)
	}
	c.Node("n3").Kill()
	e := fenced(t, c, n1, "n3", 60*time.Second)
	if e.Method != "agent" || !strings.Contains(e.Evidence, "sbd: sent reset to n3 and waited for msgwait") {
		t.Errorf("fenced by %s: %s", e.Method, e.Evidence)
	}
	if m, _, err := box.Mailbox(slot); m != sbd.Reset || err != nil {
		t.Errorf("its mailbox holds %v, %v", m, err)
	}
	if l := fenceEvents(t, n1, "n3", "start"); len(l) == 0 || e.Time.Sub(l[0].Time) < times.MsgWait {
		t.Errorf("fenced before msgwait was over: %s", cluster.JSON(l))
	}
	if l := fenceEvents(t, n1, "n3", "evict"); len(l) == 0 ||
		!strings.Contains(l[0].Reason, "has not written to the quorum disk") {
		t.Errorf("the eviction reason does not include the quorum disk state: %s", cluster.JSON(l))
	}
}
