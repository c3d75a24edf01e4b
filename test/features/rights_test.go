package features

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestSchedulesAndCopiesKeepTheirOwner gives a volume of the cluster and a tenant's volume the same label.
func TestSchedulesAndCopiesKeepTheirOwner(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n, dir := c.Leader(), t.TempDir()
	admin := cluster.NewCaller(t, n.API())
	run := func(command string) string { t.Helper(); return typeCommand(t, c, n, command) }
	says := func(command, want string) {
		t.Helper()
		if out := run(command); !strings.Contains(out, want) {
			t.Errorf("%s: the output is missing %q:\n%s", command, want, out)
		}
	}
	run("tenant create k8s " + dir + "/k8s --quota 1G")
	run("volume create db --size 1M --label app=shop")
	run("volume create k8s.a --size 1M --label app=shop --tenant k8s")

	const add = " --when monthly --keep 2"
	says("schedule add snapshot ours --selector app=shop --together"+add, "does not cover k8s.a")
	run("schedule add snapshot ours --selector app=shop --together" + add)
	run("schedule add snapshot theirs --selector app=shop --tenant k8s" + add)
	run("schedule add snapshot all --together" + add)
	admin.Fails("not_found", "POST", api.PathSchedules, api.ScheduleCreate{Name: "x", When: "daily",
		ScheduleJob: api.ScheduleJob{Snapshot: &api.SnapshotJob{Tenant: "none"}}})
	for _, name := range []string{"ours", "theirs", "all"} {
		run("schedule run " + name + " --wait")
	}
	var got []string
	for _, s := range awaitSnapshots(t, c, "the snapshots are listed", func([]api.Snapshot) bool { return true }) {
		got = append(got, fmt.Sprint(s.Volume, " ", s.By, " ", len(s.Group)))
	}
	if want := []string{"db ours 0", "db all 0", "k8s.a theirs 0", "k8s.a all 0"}; !slices.Equal(got, want) {
		t.Errorf("the volumes, schedules and group sizes are %q, want %q", got, want)
	}
	run("schedule remove ours --yes")
	says("schedule add snapshot ours --when monthly --keep 1", "db@ours-")

	run("backup repository add r " + t.TempDir())
	run("backup create r k8s.a")
	var backups api.List[api.Backup]
	admin.OK("GET", api.PathRepositories+"/r/backups", nil, &backups)
	for name, command := range map[string]string{"clone": "volume clone k8s.a ", "restored": "backup restore r " + backups.Items[0].ID + " "} {
		run(command + "k8s." + name)
		says(command+name, "does not belong to tenant k8s")
	}
	if names, _ := admin.ListVolumes("tenant=k8s"); names != "k8s.a k8s.clone k8s.restored" {
		t.Errorf("the tenant has %q", names)
	}
}
