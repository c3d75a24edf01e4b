package features

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestATenantStaysWithinTheLimitsOfAnOperator(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n := c.Leader()
	admin, tenant := cluster.NewCaller(t, n.API()), newCaller(t, n, "k8s", "")
	tenant.CreateVolume(api.VolumeCreate{Name: "k8s.a", Size: 1 << 20})
	const limit, rate = api.PathVolumes + "/k8s.a/limit", 8 << 20
	ceiling := api.VolumeLimits{IOPS: 500, Bytes: rate}
	above := []api.VolumeLimits{{}, {IOPS: 500}, {Bytes: rate}, {IOPS: 501, Bytes: rate}, {IOPS: 500, Bytes: rate + 1},
		{IOPS: 500, Bytes: rate, Burst: time.Second}}
	for _, l := range append(above, ceiling) {
		tenant.OK("POST", limit, l, nil)
	}

	admin.OK("POST", limit, ceiling, nil)
	typeCommand(t, c, n, "volume cache k8s.a --mode write-through") // another setting keeps the ceiling
	tenant.OK("POST", limit, api.VolumeLimits{IOPS: 100, Bytes: rate}, nil)
	tenant.OK("POST", limit, ceiling, nil)
	for _, l := range above {
		tenant.Fails("refused quota", "POST", limit, l)
	}

	typeCommand(t, c, n, "snapshot create k8s.a s")
	for name, source := range map[string]*api.VolumeSource{"k8s.clone": {Volume: "k8s.a"},
		"k8s.restored": {Volume: "k8s.a", Snapshot: "s"}, "k8s.view": {Volume: "k8s.a", Snapshot: "s", ReadOnly: true}} {
		var v api.Volume
		tenant.OK("POST", api.PathVolumes, api.VolumeCreate{Name: name, Source: source}, &v)
		if v.Limits != ceiling {
			t.Errorf("%s has the limits %+v", name, v.Limits)
		}
		tenant.Fails("refused quota", "POST", api.PathVolumes+"/"+name+"/limit", api.VolumeLimits{})
	}

	typeCommand(t, c, n, "backup repository add r "+t.TempDir())
	typeCommand(t, c, n, "backup create r k8s.a")
	var backups api.List[api.Backup]
	admin.OK("GET", api.PathRepositories+"/r/backups", nil, &backups)
	typeCommand(t, c, n, "backup restore r "+backups.Items[0].ID+" k8s.b")
	tenant.Fails("refused quota", "POST", api.PathVolumes+"/k8s.b/limit", api.VolumeLimits{})

	typeCommand(t, c, n, "volume limit k8s.a --none")
	tenant.OK("POST", limit, api.VolumeLimits{IOPS: 9000}, nil)
}
