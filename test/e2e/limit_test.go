package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestVolumeLimit checks that an I/O limit takes effect while hosts use the volume, survives a
// restart, and can be removed.
func TestVolumeLimit(t *testing.T) {
	t.Parallel()
	// The lease must outlast a pause of a busy machine, or the reads fail.
	c := cluster.New(t, 1, cluster.Profile("fast"), cluster.Config("[lease]\nttl = \"10s\"\nrenew = \"100ms\"")).Up()
	n, ctx := c.Nodes[0], t.Context()
	iqn := n.OpenTarget(ctx, "disks")
	if err := n.API().Do(ctx, "POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, LUN: 1},
		nil); err != nil {
		t.Fatal(err)
	}
	limit := func(l api.VolumeLimits) {
		t.Helper()
		var v api.Volume
		if err := n.API().Do(ctx, "POST", api.PathVolumes+"/v1/limit", l, &v); err != nil || v.Limits != l {
			t.Fatalf("%+v, %v", v.Limits, err)
		}
	}
	reads := func() time.Duration {
		t.Helper()
		p := newPath(t, c, n, "iqn.2026-11.test:a", iqn)
		c.Wait("the LUN is ready", time.Minute, func() (bool, string) {
			code := p.ready()
			return code == 0, fmt.Sprint(code)
		})
		began := time.Now()
		for i := range 30 {
			if res := p.exec(scsi.Read(uint64(i), 1), nil, make([]byte, 512)); res.Err() != nil {
				t.Fatal(res.Err())
			}
		}
		return time.Since(began)
	}
	reads()
	limit(api.VolumeLimits{IOPS: 100})
	c.Wait("the limit holds", 20*time.Second, func() (bool, string) {
		d := reads()
		return d > 280*time.Millisecond, d.String()
	})
	n.Stop()
	n.Start()
	c.Wait("the volume is served", 30*time.Second, func() (bool, string) {
		v, err := api.Get[api.Volume](ctx, n.API(), api.PathVolumes+"/v1")
		return err == nil && v.Health != api.HealthFaulted, string(v.Health)
	})
	if d := reads(); d < 280*time.Millisecond {
		t.Errorf("after a restart 30 reads at 100 a second take %v", d)
	}
	limit(api.VolumeLimits{})
	if err := n.API().Do(ctx, "POST", api.PathVolumes+"/v1/limit", api.VolumeLimits{IOPS: 3},
		nil); api.AsError(err).Code != api.CodeUsage {
		t.Errorf("3 commands a second: %v", err)
	}
}
