package features

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// eventually repeats a command until it succeeds, because the leader learns late that a host has logged out.
func (s *tenantSite) eventually(command string) (out string) {
	s.t.Helper()
	s.c.Wait(command, time.Minute, func() (bool, string) {
		var err error
		out, err = s.c.Leader().Command(s.t.Context(), "clusteradm "+command+" --yes")
		return err == nil, out
	})
	return out
}

// backUp backs up a volume to the repository r, and returns the beginning of the command that restores it.
func (s *tenantSite) backUp(volume string) (restore string) {
	s.t.Helper()
	s.admin("backup create r " + volume)
	jobs := await(s.t, s.c, api.PathBackupJobs, "the jobs are listed", func(api.List[api.BackupJob]) bool { return true }).Items
	for _, j := range jobs {
		if j.Kind == api.TaskBackup {
			restore = "backup restore r " + j.Backup + " "
		}
	}
	return restore
}

func (s *tenantSite) volumeNamed(name string) api.Volume {
	s.t.Helper()
	return await(s.t, s.c, api.PathVolumes+"/"+name, "volume "+name+" exists", func(api.Volume) bool { return true })
}

// inspect writes value to the first block of LUN 1, unless it is 0. It returns the first byte of that block,
// and everything by which a host can identify the LUN.
func (s *tenantSite) inspect(value byte) (first byte, identity string) {
	s.t.Helper()
	dev, block := s.c.OpenLUN(s.iqn, 1), bytes.Repeat([]byte{value}, 512)
	defer dev.Close()
	if value != 0 {
		if err := dev.WriteAt(s.t.Context(), block, 0, 0); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := dev.ReadAt(s.t.Context(), block, 0); err != nil {
		s.t.Fatal(err)
	}
	session, err := initiator.Login(s.t.Context(), s.c.Leader().IP+":3260", s.iqn, initiator.Config{InitiatorName: "iqn.2026-01.test:id"})
	if err != nil {
		s.t.Fatal(err)
	}
	defer session.Close()
	for _, cdb := range []scsi.CDB{scsi.InquiryCDB(36), scsi.InquiryVPD(scsi.VPDSerial, 512), scsi.InquiryVPD(scsi.VPDDeviceID, 512)} {
		page := make([]byte, 512)
		if res, err := session.Exec(s.t.Context(), 1, cdb.Bytes(), scsi.DirIn, nil, page); err != nil || res.Status != scsi.StatusGood {
			s.t.Fatal(res, err)
		}
		identity += fmt.Sprintf("%q\n", bytes.TrimRight(page, "\x00"))
	}
	return block[0], identity
}

func TestRestoreInPlace(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.admin("backup repository add r " + t.TempDir())
	s.tenant("volume create k8s.first --size 4M --label app=shop")
	s.admin("volume rename k8s.first k8s.db")
	s.admin("volume create other --size 4M")
	s.admin("lun create k8s.db --target disks --lun 1")
	s.admin("schedule add backup nightly --when monthly --repository r --volume k8s.db")
	_, identity := s.inspect(1)
	restore, uuid := s.backUp("k8s.db"), s.volumeNamed("k8s.db").UUID
	s.tenant("volume resize k8s.db --size 8M") // this fills the quota
	s.run(false, restore+"other --in-place", "belongs to another volume")
	s.run(false, restore+"missing --in-place", "has the identity of its original")
	s.run(false, restore+"k8s.db", "volume recover k8s.db --from r/")
	s.refused(restore + "k8s.db --in-place")

	for range 2 {
		s.inspect(2)
		if out := s.eventually(restore + "k8s.db --in-place"); !strings.Contains(out, "kept as volume k8s-db-replaced-") {
			t.Fatal(out)
		}
		if first, now := s.inspect(0); first != 1 || now != identity {
			t.Fatalf("the host reads %d from\n%swant 1 from\n%s", first, now, identity)
		}
	}
	if v := s.volumeNamed("k8s.db"); v.Size != 8<<20 || v.Tenant != "k8s" || v.Labels["app"] != "shop" || v.UUID == uuid {
		t.Errorf("the restored volume is %+v", v)
	}
	s.tenant("volume show "+uuid+" -o json", `"k8s.db"`, uuid) // as Kubernetes does
	s.tenant("snapshot create "+uuid+" claim -o json", uuid)
	if out := s.tenant("volume list"); strings.Contains(out, "replaced") {
		t.Errorf("the tenant has a replaced volume:\n%s", out)
	}
	s.admin("schedule run nightly --wait")
	s.admin("schedule show nightly", "k8s.db")

	t.Log("the original is erased, and the backup of a restored volume has its identity")
	restore = s.backUp("k8s.db")
	s.eventually("lun delete disks 1")
	s.eventually("volume delete k8s.db --now")
	s.eventually(restore + "k8s.db --in-place")
	s.admin("lun create k8s.db --target disks")
	if first, now := s.inspect(0); first != 1 || now != identity {
		t.Fatalf("the host reads %d from\n%swant 1 from\n%s", first, now, identity)
	}
	s.admin("schedule run nightly --wait")
	s.tenant("volume show "+uuid, "k8s.db")
}

func TestEarlierBackupsCountAfterARestoreInPlace(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestVolumeShowsItsLastBackups
	t.Parallel()
	s, dir := newTenantSite(t, inprocess.New(t, 1).Up()), t.TempDir()
	s.admin("backup repository add r " + dir)
	s.admin("volume create db --size 1M")
	backUp := func(options string) string {
		s.admin("backup create r " + options)
		return awaitIdleJobs(t, s.c).Backup
	}
	// restore returns the name of the replaced volume.
	restore := func(id string, warnings ...string) string {
		old := s.volumeNamed("db").UUID
		s.admin("backup restore r "+id+" db --in-place", warnings...)
		return s.volumeNamed(old).Name
	}
	expect := func(good, verified string) {
		t.Helper()
		is := func(b *api.BackupRef, id string) bool { return b == nil && id == "" || b != nil && b.ID == id }
		await(t, s.c, api.PathVolumes+"/db", fmt.Sprintf("%q is good and %q is verified", good, verified), func(v api.Volume) bool {
			return v.Backups != nil && is(v.Backups.LastGood, good) && is(v.Backups.LastVerified, verified)
		})
	}
	first, second := backUp("db --verify"), backUp("db --full")
	s.admin("volume handover db --to n1 --stay")
	kept := restore(first, "volume handover db --to n1 --stay")
	expect(second, first)
	backUp(kept + " --full") // this is not a backup of db
	s.admin("volume delete " + kept + " --now")
	s.admin("volume delete " + restore(first) + " --now")
	expect(second, first)
	s.admin("backup verify r " + second)
	expect(second, second)
	s.admin("backup remove r " + second)
	expect(first, "")

	s.admin("volume delete db --now")
	s.eventually("backup restore r " + first + " db --in-place")
	expect(first, "")
	third := backUp("db")
	expect(third, "")

	t.Log("the newest backup disappears")
	if err := errors.Join(os.RemoveAll(filepath.Join(dir, "data", third)), os.Remove(filepath.Join(dir, "manifests", third))); err != nil {
		t.Fatal(err)
	}
	s.run(false, "backup verify r "+third, "not found")
	expect(first, "")

	t.Log("another volume takes the name")
	s.admin("volume rename db former")
	s.admin("volume create db --size 1M")
	s.run(false, "backup restore r "+first+" db --in-place", "belongs to another volume")
	s.admin("volume delete former --now")
	restore(first, "another volume that was named db")
}

// stalledSite has the LUN db with the value 2, and a backup with the value 1 whose data cannot be read yet.
type stalledSite struct {
	*tenantSite
	bucket  *faultyBucket
	restore string // restores the backup in place
}

func newStalledSite(t *testing.T, nodes int) *stalledSite {
	s := &stalledSite{tenantSite: newTenantSite(t, inprocess.New(t, nodes).Up()), bucket: &faultyBucket{objects: map[string][]byte{}}}
	s.resume()
	server, secret := httptest.NewServer(s.bucket), filepath.Join(t.TempDir(), "secret")
	t.Cleanup(server.Close)
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.eventually("backup repository add r " + server.URL + "/bucket --region r1 --access-key key --secret-key-file " + secret)
	s.c.CreateLUN(api.LUNCreate{Target: s.iqn, Volume: "db", LUN: 1, Size: 4 << 20, Replicas: nodes})
	s.inspect(1)
	s.restore = s.backUp("db") + "db --in-place"
	s.inspect(2)
	s.bucket.fail(func(method, key string) int {
		if method == http.MethodGet && strings.HasPrefix(key, "data/") {
			return http.StatusForbidden
		}
		return 0
	})
	return s
}

func (s *stalledSite) resume() { s.bucket.fail(func(string, string) int { return 0 }) }

func (s *stalledSite) start() (job string) {
	s.eventually(s.restore + " --no-wait")
	jobs := await(s.t, s.c, api.PathBackupJobs, "the jobs are listed", func(api.List[api.BackupJob]) bool { return true }).Items
	return jobs[len(jobs)-1].ID
}

func (s *stalledSite) ended(job string) api.BackupJob {
	return await(s.t, s.c, api.PathBackupJobs+"/"+job, "the job ends", func(j api.BackupJob) bool { return j.State.Finished() })
}

func TestRestoreInPlaceOutlivesItsLeader(t *testing.T) {
	t.Parallel()
	s := newStalledSite(t, 3)
	job, leader := s.start(), s.c.Leader()
	leader.Replace()
	leader.Start()
	s.resume()
	if j := s.ended(job); j.State != api.TaskDone {
		t.Fatalf("the job is %+v", j)
	}
	if first, _ := s.inspect(0); first != 1 {
		t.Fatalf("the host reads %d", first)
	}
}

func TestRestoreInPlaceIsGuardedUntilItEnds(t *testing.T) {
	t.Parallel()
	s := newStalledSite(t, 1)
	restore := s.restore
	id := s.start()
	s.run(false, restore, "is already restoring")
	operator := newCaller(t, s.c.Leader(), "ann", api.RoleOperator)
	operator.Fails("denied role", "POST", api.PathBackupJobs+"/"+id+"/stop", nil)
	operator.Fails("denied role", "POST", api.PathTasks+"/"+url.PathEscape("backup-restore/"+id)+"/stop", nil)
	s.admin("backup job stop " + id)
	s.ended(id)
	await(t, s.c, api.PathVolumes, "only db is left", func(l api.List[api.Volume]) bool { return len(l.Items) == 1 })

	id = s.start()
	host := s.c.OpenLUN(s.iqn, 1)
	s.resume()
	if j := s.ended(id); j.State != api.TaskFailed || !strings.Contains(j.Why, "is logged in") || !strings.Contains(j.Next, "volume recover db --from r/"+j.Backup) {
		t.Fatalf("the job is %+v", j)
	}
	s.run(false, restore, "is logged in")
	if first, _ := s.inspect(0); first != 2 {
		t.Fatalf("the host reads %d", first)
	}
	if out := s.admin(restore+" --force", "already filled"); !strings.Contains(out, "with its WWID") {
		t.Fatal(out)
	}
	_ = host.Close()
	if first, _ := s.inspect(0); first != 1 {
		t.Fatalf("the host reads %d", first)
	}
	await(t, s.c, api.PathVolumes, "two volumes are left", func(l api.List[api.Volume]) bool { return len(l.Items) == 2 })
}

// The time of its deletion says nothing about the data of a volume that a restore had replaced.
func TestReplacedVolumeIsNotTheNewestSourceAfterItsDeletion(t *testing.T) {
	t.Parallel()
	s := newStalledSite(t, 1)
	id := s.start()
	s.resume()
	if j := s.ended(id); j.State != api.TaskDone {
		t.Fatalf("the job is %+v", j)
	}
	replaced := sourceOfKind(t, s.c, "spare copy")
	s.eventually("volume delete " + replaced.From + " --yes")
	await(t, s.c, api.PathRecovery+"/db", "the deleted volume is the last source, without a time", func(l api.RecoverySources) bool {
		last := l.Items[len(l.Items)-1]
		return last.From == replaced.From && last.CopyStep == api.StepUndelete && last.Time.IsZero()
	})
}

func TestRestoreInPlaceKeepsTheLabelsOfADeletedOriginal(t *testing.T) {
	t.Parallel()
	s := newStalledSite(t, 1)
	s.admin("volume label db app=shop")
	id := s.start()
	s.eventually("lun delete " + s.iqn + " 1")
	s.eventually("volume delete db --now")
	s.resume()
	if j := s.ended(id); j.State != api.TaskDone {
		t.Fatalf("the job is %+v", j)
	}
	if v := s.volumeNamed("db"); v.Labels["app"] != "shop" {
		t.Errorf("the restored volume is %+v", v)
	}
}

func TestRestoreForATenant(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.admin("backup repository add r " + t.TempDir())
	s.admin("volume create db --size 8M")
	restore := s.backUp("db")
	s.run(false, restore+"k8s.db", "--tenant k8s")
	s.run(false, restore+"plain --tenant k8s", "must be named k8s.NAME")
	s.admin(restore + "k8s.db --tenant k8s")
	s.tenant("volume show k8s.db")
	s.run(false, restore+"k8s.more --tenant k8s", "quota")
}

func TestScheduleThatMissesARestoredVolumeIsReported(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.admin("backup repository add r " + t.TempDir())
	s.admin("volume create first --size 1M")
	s.admin("volume rename first db")
	s.admin("schedule add backup nightly --when monthly --repository r --volume db --keep 1 --full-every 1")
	s.admin("schedule run nightly --wait")
	backups := func(want int) []api.Backup {
		return await(t, s.c, api.PathRepositories+"/r/backups", fmt.Sprint("the repository has ", want, " backups"),
			func(l api.List[api.Backup]) bool { return len(l.Items) == want }).Items
	}
	reported := func(want bool) {
		await(t, s.c, api.PathStatus, "status reports the gap, or does not", func(status api.Status) bool {
			return (cluster.Problem(status, api.ProblemScheduleGap, "nightly/db") != nil) == want
		})
	}
	restore := "backup restore r " + backups(1)[0].ID
	if out := s.admin(restore + " drill"); strings.Contains(out, "schedule") {
		t.Errorf("a copy next to its original needs no schedule: %s", out)
	}
	s.admin("volume rename db broken")
	s.admin(restore+" db", "schedule nightly covers volume broken")
	reported(true)
	s.admin("schedule run nightly --wait", "deleted no backup")
	backups(2)
	s.admin("schedule add backup again --when monthly --repository r --volume db")
	reported(false)
	s.admin("schedule run nightly --wait")
	backups(1)
}
