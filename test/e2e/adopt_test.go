package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestAdopt makes every machine lose everything except its volume files, without a saved cluster. A
// new cluster must adopt the volume with its data and WWID, and must not use the stale replica as
// the source.
func TestAdopt(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n2, n3, ctx := c.Nodes[0], c.Nodes[1], c.Nodes[2], t.Context()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	wwid := func(p *path) string {
		t.Helper()
		page := make([]byte, 255)
		must(p.exec(scsi.InquiryVPD(scsi.VPDDeviceID, 255), nil, page).Err())
		return string(lunOnly(page))
	}
	q := api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n2", LUN: 1}
	must(n1.API().Do(ctx, "POST", api.PathLUNs, q, nil))
	inSync := func(n int) func(v *api.Volume) bool {
		return func(v *api.Volume) bool { return v.Health != api.HealthFaulted && len(v.ISR) == n }
	}
	waitVolume(ctx, t, c, n2.API(), "v1", "three replicas in sync", inSync(3))
	n1.Kill()
	v := waitVolume(ctx, t, c, n2.API(), "v1", "the volume is served without n1", func(v *api.Volume) bool {
		return inSync(2)(v) && !slices.Contains(v.ISR, "n1")
	})
	p, data := newPath(t, c, c.Node(v.Primary), "iqn.2026-11.test:a", iqn), bytes.Repeat([]byte("new!"), block/4)
	must(p.exec(scsi.Write(0, block/512, true), data, nil).Err())
	was := wwid(p)

	for _, n := range []*cluster.Node{n2, n3} {
		n.Kill()
	}
	for _, n := range c.Nodes {
		files, err := os.ReadDir(filepath.Join(n.Dir, "data"))
		must(err)
		for _, f := range files {
			if f.Name() != "volumes" {
				must(os.RemoveAll(filepath.Join(n.Dir, "data", f.Name())))
			}
		}
	}
	c.Up()
	// The list leaves out a node that responds late.
	c.Wait("v1 is found on all nodes", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.LostVolume]](ctx, n1.API(), api.PathLost)
		return err == nil && len(l.Items) == 1 && l.Items[0].Name == "v1" &&
			slices.Equal(l.Items[0].Replicas, []string{"n1", "n2", "n3"}), fmt.Sprint(err, l.Items)
	})
	cluster.NewCaller(t, n1.API()).Fails("usage", "POST", api.PathLost+"/v1/adopt", api.VolumeAdopt{As: v.UUID})
	must(n1.API().Do(ctx, "POST", api.PathLost+"/v1/adopt", api.VolumeAdopt{}, nil))
	v = waitVolume(ctx, t, c, n1.API(), "v1", "all replicas are in sync", inSync(3))

	iqn = c.Leader().OpenTarget(ctx, "disks")
	must(n1.API().Do(ctx, "POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1", LUN: 1}, nil))
	p = newPath(t, c, c.Node(v.Primary), "iqn.2026-11.test:a", iqn)
	got := make([]byte, block)
	if res := p.exec(scsi.Read(0, block/512), nil, got); res.Err() != nil || !bytes.Equal(got, data) {
		t.Errorf("it holds other bytes: %v", res.Err())
	}
	if is := wwid(p); is != was {
		t.Errorf("WWID %q, it was %q", is, was)
	}
	c.Wait("nothing else is lost", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.LostVolume]](ctx, n1.API(), api.PathLost)
		return err == nil && len(l.Items) == 0, fmt.Sprint(err, l.Items)
	})
}

// TestSingleNodeLosesRaftLog checks a single-node cluster that has lost its Raft log. The node must
// suggest a restore instead of waiting for peers that never existed, and must mark its list of lost
// volumes as stale.
func TestSingleNodeLosesRaftLog(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1, cluster.Profile("fast")).Up()
	n := c.Nodes[0]
	n.Kill()
	if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
		t.Fatal(err)
	}

	n.Start()
	s, err := n.Status()
	if err != nil || len(s.Problems) != 1 || s.Problems[0].Command != "clusteradm init --restore FILE" {
		t.Errorf("status: %v, %+v", err, s.Problems)
	}
	l, err := api.Get[api.List[api.LostVolume]](t.Context(), n.API(), api.PathLost)
	if err != nil || !l.Stale {
		t.Errorf("lost volumes are listed as if there were a quorum: %v, %+v", err, l)
	}
}
