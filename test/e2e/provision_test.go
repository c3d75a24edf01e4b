package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestCreateWithNodeDown creates volumes while one of three nodes is down. The third replica is
// filled when that node returns, and can then serve the data alone.
func TestCreateWithNodeDown(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	ctx, lead := t.Context(), c.Leader()
	down := c.Nodes[slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n != lead })]
	iqn, p := lead.OpenTarget(ctx, "disks"), cluster.NewCaller(t, lead.API())
	before := api.VolumeCreate{Name: "before", Size: 1 << 20, Replicas: 3, IfNotExists: true}
	first := p.CreateVolume(before)

	// The leader does not know yet that the node is down, so it still places replicas there. One
	// volume even has its primary there.
	targets := map[string]string{"v1": iqn, "early": lead.OpenTarget(ctx, "a"), "early-primary": lead.OpenTarget(ctx, "b")}
	down.Kill()
	var wg sync.WaitGroup
	for name, primary := range map[string]string{"early": lead.Name, "early-primary": down.Name} {
		wg.Go(func() {
			q := api.LUNCreate{Target: targets[name], LUN: 1, Volume: name, Size: 8 << 20, Replicas: 3, MinReplicas: 2,
				Node: primary}
			if _, err := api.Post[api.LUN](ctx, p.Client, api.PathLUNs, q); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	wg.Wait()
	c.Wait("the leader misses a node", time.Minute, func() (bool, string) {
		got, err := api.Get[api.Capacity](ctx, p.Client, api.PathCapacity+"?replicas=3")
		return err == nil && got.Nodes == 2 && got.Free == 0 && got.Largest == 0, fmt.Sprint(got, err)
	})

	if again := p.CreateVolume(before); again.UUID != first.UUID {
		t.Errorf("the repeated creation returns %s, want %s", again.UUID, first.UUID)
	}
	refusal := p.Fails("refused no_nodes", "POST", api.PathVolumes, api.VolumeCreate{Name: "v1", Size: 1 << 20, Replicas: 3})
	if !strings.Contains(refusal.Next, "--min-replicas") {
		t.Errorf("the advice is %q", refusal.Next)
	}
	create := "clusteradm lun create v1 --target disks --lun 1 --size 8M --replicas 3 --min-replicas 2 --integrity --if-not-exists"
	for range 2 {
		if out, err := lead.Command(ctx, create); err != nil || !strings.Contains(out, "2 of its 3 replicas are in sync") {
			t.Fatalf("%v: %s", err, out)
		}
	}
	want := make([]byte, 16<<20)
	for name, target := range targets {
		var v api.Volume
		p.OK("POST", api.PathVolumes+"/"+name+"/resize", api.VolumeResize{Size: 16 << 20}, &v)
		if v.Health != api.HealthDegraded || len(v.ISR) != 2 || v.Members[2].Node != down.Name {
			t.Fatal(cluster.JSON(v))
		}
		writer := primaryPath(t, c, name, target)
		for _, at := range []int{0, 5 << 20, 15 << 20} {
			copy(want[at:], bytes.Repeat(fmt.Appendf(nil, "%16d", at), block/16))
			if res := writer.exec(scsi.Write(uint64(at/512), block/512, true), want[at:at+block], nil); res.Err() != nil {
				t.Fatal(res.Err())
			}
		}
		writer.s.Cut() // a host with one path would prevent the handover
	}
	p.CreateVolume(api.VolumeCreate{Name: "brief", Size: 1 << 20, Replicas: 3, MinReplicas: 2})
	p.OK("DELETE", api.PathVolumes+"/brief?now=1", nil, nil)

	down.Start()
	for name := range targets {
		v := waitVolume(ctx, t, c, p.Client, name, "three replicas are in sync", func(v *api.Volume) bool {
			return v.Health == api.HealthOK && len(v.ISR) == 3
		})
		got, err := os.ReadFile(filepath.Join(down.Dir, "data", "volumes", v.UUID+".img"))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("the third replica of %s differs from what was written: %v", name, err)
		}
	}
	p.OK("POST", api.PathVolumes+"/v1/handover", api.VolumeHandover{To: down.Name}, nil)
	got := make([]byte, block)
	if res := primaryPath(t, c, "v1", iqn).exec(scsi.Read(15<<20/512, block/512), nil, got); res.Err() != nil ||
		!bytes.Equal(got, want[15<<20:][:block]) {
		t.Errorf("the third replica serves other data: %v", res.Err())
	}
}
