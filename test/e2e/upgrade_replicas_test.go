package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestCopiesDuringAnUpgrade replicates a volume between nodes that run the previous release and
// nodes that run the current version. Replicas of each version miss writes and resynchronize from a
// primary of the other version. In the end, every replica must contain every write.
func TestCopiesDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	old := release.Previous(t).Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 3)
	for _, n := range c.Nodes {
		n.Programs = old
	}
	c.Up()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	const size = 64 << 20
	iqn := c.Leader().OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: size, Replicas: 3, Node: "n1", LUN: 1})
	whole := func(copies int) api.Volume {
		t.Helper()
		return waitVolume(ctx, t, c, c.Leader().API(), "v1", "it is served from its replicas", func(v *api.Volume) bool {
			return len(v.ISR) == copies && v.Health != api.HealthFaulted && v.Next != ""
		})
	}
	round := byte(0)
	want := make([]byte, size)
	write := func(copies int) {
		t.Helper()
		round++
		whole(copies)
		p := primaryPath(t, c, "v1", iqn)
		defer p.s.Cut() // a host with one path would prevent the handover
		for off := int64(round) << 12; off < size; off += 5 << 20 {
			b := bytes.Repeat([]byte{round}, 8192)
			if err := p.exec(scsi.Write(uint64(off/512), 16, false), b, nil).Err(); err != nil {
				t.Fatal(err)
			}
			copy(want[off:], b)
		}
	}

	write(3)
	for _, n := range []*cluster.Node{c.Nodes[2], c.Nodes[0], c.Nodes[1]} {
		n.Stop()
		write(2)
		n.Programs = ""
		n.Start()
		write(3)
		v := whole(3)
		if n.Name != v.Primary { // an upgraded node is primary, and an old node resynchronizes from it
			// a handover is refused right after a start
			c.Wait("the new version takes over the volume", 60*time.Second, func() (bool, string) {
				_, err := api.Post[map[string]any](ctx, c.Leader().API(), api.PathVolumes+"/v1/handover",
					api.VolumeHandover{To: n.Name})
				return err == nil, fmt.Sprint(err)
			})
			waitVolume(ctx, t, c, c.Leader().API(), "v1", "the new version serves the volume", func(v *api.Volume) bool {
				return v.Primary == n.Name
			})
		}
		away := c.Nodes[1]
		if away == n {
			away = c.Nodes[0]
		}
		away.Kill()
		write(2)
		away.Start()
		write(3)
	}

	v := whole(3)
	for _, n := range c.Nodes {
		n.Stop()
	}
	for _, n := range c.Nodes {
		got, err := os.ReadFile(filepath.Join(n.Dir, "data", "volumes", v.UUID+".img"))
		if err != nil {
			t.Fatal(err)
		}
		for off := 0; off < size; off += 4096 {
			if !bytes.Equal(got[off:off+4096], want[off:off+4096]) {
				t.Errorf("%s has %d at %d KiB, written was %d", n.Name, got[off], off>>10, want[off])
			}
		}
	}
}
