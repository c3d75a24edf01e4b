package features

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// awaitIdleJobs waits until every backup job has ended, and returns the last job that wrote a backup.
func awaitIdleJobs(t *testing.T, c *inprocess.Cluster) api.BackupJob {
	t.Helper()
	jobs := await(t, c, api.PathBackupJobs, "the backup jobs end", func(l api.List[api.BackupJob]) bool {
		return !l.Stale && !slices.ContainsFunc(l.Items, func(j api.BackupJob) bool { return !j.State.Finished() })
	}).Items
	return slices.MaxFunc(slices.DeleteFunc(jobs, func(j api.BackupJob) bool { return j.Kind != api.TaskBackup }),
		func(a, b api.BackupJob) int { return a.Began.Compare(b.Began) })
}

// expectBackup backs up the volume v, and requires a text in the job's result.
func (d *damaged) expectBackup(want string) api.BackupJob {
	d.t.Helper()
	d.run("backup create r v")
	j := awaitIdleJobs(d.t, d.Cluster)
	if !strings.Contains(j.Result, want) {
		d.t.Fatalf("the result of the backup does not have %q: %s", want, cluster.JSON(j))
	}
	return j
}

// repairFirstBlock damages the replica on n1, calls between, and lets a verification repair the replica.
func (d *damaged) repairFirstBlock(between func()) {
	d.t.Helper()
	d.Node("n3").WaitInSync("v", 3)
	d.overwrite(d.path("n1", ".img"), []byte("rot-rot-"), 0)
	between()
	d.run("volume verify v --wait")
	d.Wait("the replica is repaired", time.Minute, func() (bool, string) {
		image, err := os.ReadFile(d.path("n1", ".img"))
		return err == nil && image[0] == 1, fmt.Sprint(err)
	})
}

func TestRepairReachesTheNextBackup(t *testing.T) {
	t.Parallel()
	d, dir := newDamaged(t, 3, "--node n2,n1,n3"), filepath.Join(t.TempDir(), "r")
	d.must(os.Mkdir(dir, 0o700))
	d.run("backup repository add r " + dir + " --node n1") // n1 reads its own replica
	d.write(1, 0, 1<<20)
	d.repairFirstBlock(func() { d.expectBackup("wrote the full") })
	d.expectBackup("because the replica on n1 was repaired")

	id, image := d.expectBackup("incremental").Backup, filepath.Join(t.TempDir(), "copy.raw")
	d.run("backup restore r " + id + " copy --replicas 1")
	d.run("volume export copy " + image)
	if got, err := os.ReadFile(image); err != nil || bytes.Count(got, []byte{1}) != 1<<20 {
		t.Fatalf("the restored volume has the damage: %v", err)
	}

	t.Log("the repair happens during a backup")
	d.must(os.Rename(dir, dir+".away"))
	d.repairFirstBlock(func() {
		d.run("backup create r v --no-wait")
		await(t, d.Cluster, api.PathBackupJobs, "the backup waits for its repository", func(l api.List[api.BackupJob]) bool {
			return slices.ContainsFunc(l.Items, func(j api.BackupJob) bool { return j.State == api.TaskWaiting && j.Backup != "" })
		})
	})
	d.must(os.Rename(dir+".away", dir))
	awaitIdleJobs(t, d.Cluster)
	d.expectBackup("because the replica on n1 was repaired")

	t.Log("no verification can find the damage of a replica that is gone")
	d.run("volume replica remove v n1 --yes")
	d.expectBackup("may have read the replica on n1")
}

func TestScheduledBackupsShowOneMoment(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n := c.Leader()
	runOnce(t, n, "backup repository add r "+t.TempDir())
	for _, name := range []string{"data", "log", "other"} {
		cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: name, Size: 1 << 20})
	}
	if _, err := api.Post[api.Service](t.Context(), n.API(), api.PathServices, api.ServiceAdd{Name: "db", Disabled: true,
		Settings: api.ServiceEdit{Policy: api.ServicePolicy{NoProbe: new(true)}}, Resources: []api.ServiceResource{
			{Type: "fs", Name: "data", Params: map[string]string{"volume": "data", "directory": "/srv/data"}},
			{Type: "fs", Name: "log", Params: map[string]string{"volume": "log", "directory": "/srv/log"}}}}); err != nil {
		t.Fatal(err)
	}
	// run returns the snapshots that remain as the bases of the next backups.
	run := func(schedule string) map[string]api.Snapshot {
		runOnce(t, n, "schedule run "+schedule+" --wait")
		bases := map[string]api.Snapshot{}
		for _, x := range awaitSnapshots(t, c, "each volume keeps one snapshot", func(l []api.Snapshot) bool { return len(l) == 3 }) {
			bases[x.Volume] = x
		}
		return bases
	}
	runOnce(t, n, "schedule add backup all --when monthly --repository r")
	if b := run("all"); len(b) != 3 || b["data"].ID != b["log"].ID || len(b["data"].Group) != 2 || b["other"].Group != nil {
		t.Errorf("the volumes of the stopped service do not share a snapshot: %s", cluster.JSON(b))
	}
	newTenantSite(t, c).admin("schedule show all -o wide", "only crash-consistent, because service db is not running")
	runOnce(t, n, "schedule add backup named --when monthly --repository r --volume other --volume log --together")
	if b := run("named"); len(b) != 3 || b["other"].ID != b["log"].ID || b["data"].ID == b["log"].ID {
		t.Errorf("the named volumes do not share a snapshot: %s", cluster.JSON(b))
	}
	if j := awaitIdleJobs(t, c); !strings.Contains(j.Result, "incremental") {
		t.Errorf("the second backup: %s", cluster.JSON(j))
	}
	runOnce(t, n, "schedule remove all --yes")
	runOnce(t, n, "schedule remove named --yes")
	runOnce(t, n, "backup repository remove r --yes")
	awaitSnapshots(t, c, "no snapshot remains", func(l []api.Snapshot) bool { return len(l) == 0 })
}

func TestVolumeShowsItsLastBackups(t *testing.T) {
	t.Parallel()
	c, dir := inprocess.New(t, 1).Up(), t.TempDir()
	s := newTenantSite(t, c)
	s.admin("backup repository add r " + dir)
	s.admin("volume create db --size 1M")
	s.tenant("volume create k8s.own --size 1M")
	backUp := func(options string) string {
		s.admin("backup create r " + options)
		return awaitIdleJobs(t, c).Backup
	}
	expect := func(good, verified string) {
		t.Helper()
		is := func(b *api.BackupRef, id string) bool {
			return b == nil && id == "" || b != nil && b.ID == id && b.Repository == "r" && strings.HasPrefix(id, b.Time.Format("20060102-150405"))
		}
		await(t, c, api.PathVolumes+"/db", fmt.Sprintf("%q is good and %q is verified", good, verified), func(v api.Volume) bool {
			return v.Backups != nil && is(v.Backups.LastGood, good) && is(v.Backups.LastVerified, verified)
		})
	}
	expect("", "")
	first := backUp("db --verify")
	expect(first, first)
	second := backUp("db --verify") // it reads only the incremental backup
	expect(second, first)
	s.admin("backup verify r " + second)
	expect(second, second)
	s.admin("volume show db", "last-verified-backup:", second)
	s.tenant("volume show k8s.own", backUp("k8s.own"))
	s.refused("volume show db")

	third := backUp("db --full")
	parts, err := filepath.Glob(filepath.Join(dir, "data", third, "*"))
	if err != nil || len(parts) == 0 || os.Truncate(parts[0], 1) != nil {
		t.Fatalf("cannot damage the parts %v: %v", parts, err)
	}
	expect(third, second)
	s.run(false, "backup verify r "+third, "damaged")
	expect(second, second)
	s.admin("backup remove r " + second)
	expect(first, "")
	s.admin("volume delete db")
	c.Settle()
	s.admin("volume undelete db")
	expect(first, "")

	s.admin("backup repository add other " + t.TempDir())
	s.admin("backup repository remove r")
	expect("", "")
}
