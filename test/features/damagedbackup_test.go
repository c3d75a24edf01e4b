package features

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// flipBit damages the object of a bucket whose name begins with prefix.
func (b *faultyBucket) flipBit(t *testing.T, prefix string) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, object := range b.objects {
		if strings.HasPrefix(name, prefix) {
			object[len(object)/2] ^= 1
			return
		}
	}
	t.Fatalf("no object begins with %s", prefix)
}

// TestRestoreGetsWhatADamagedRepositoryHas damages a header, a full backup and an incremental backup.
func TestRestoreGetsWhatADamagedRepositoryHas(t *testing.T) {
	t.Parallel()
	const part, header = 4 << 20, "blockhouse-repository.copy"
	bucket := &faultyBucket{objects: map[string][]byte{}, fault: func(string, string) int { return 0 }}
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)
	c, dir := inprocess.New(t, 1).Up(), t.TempDir()
	n, image := c.Leader(), make([]byte, 2*part)
	_, _ = rand.NewChaCha8([32]byte{}).Read(image)
	for name, content := range map[string][]byte{"secret": []byte("secret"), "image": image} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	job := func(command string) (j api.BackupJob) {
		t.Helper()
		id := strings.Fields(runOnce(t, n, command+" --no-wait -o name"))
		return await(t, c, api.PathBackupJobs+"/"+id[len(id)-1], command, func(j api.BackupJob) bool { return j.State.Finished() })
	}
	problem := func(code api.ProblemCode, name string, present bool) *api.Problem {
		t.Helper()
		return cluster.Problem(await(t, c, api.PathStatus, fmt.Sprint(code, " of ", name, " is ", present), func(s api.Status) bool {
			return !s.Stale && (cluster.Problem(s, code, name) != nil) == present
		}), code, name)
	}
	expect := func(volume string, want []byte) {
		t.Helper()
		runOnce(t, n, "volume export "+volume+" "+filepath.Join(dir, volume))
		if got, err := os.ReadFile(filepath.Join(dir, volume)); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("volume %s has other data: %v", volume, err)
		}
	}
	runOnce(t, n, "backup repository add r "+server.URL+"/bucket --region r1 --access-key key --secret-key-file "+dir+"/secret")
	runOnce(t, n, "volume import db "+dir+"/image")
	full, incremental := job("backup create r db").Backup, job("backup create r db").Backup

	t.Log("a read-only repository is verified, and its damaged header is reported until it can be repaired")
	bucket.flipBit(t, header)
	bucket.fail(func(method, _ string) int {
		return map[string]int{http.MethodPut: http.StatusForbidden, http.MethodDelete: http.StatusForbidden}[method]
	})
	runOnce(t, n, "backup verify r "+incremental)
	problem(api.ProblemBackupDamaged, "r", true)
	bucket.fail(func(string, string) int { return 0 })
	runOnce(t, n, "backup verify r "+incremental)
	problem(api.ProblemBackupDamaged, "r", false)

	t.Log("a lost range of the full backup reads as zeroes")
	bucket.flipBit(t, fmt.Sprintf("data/%s/full-%016x", full, part))
	if j := job("backup restore r " + incremental + " refused"); j.State != api.TaskFailed || !strings.Contains(j.Next, "--skip-damaged") {
		t.Fatalf("the restore ended as %s", cluster.JSON(j))
	}
	command := problem(api.ProblemBackupDamaged, "r/"+full, true).Command
	j := job(strings.Replace(strings.TrimPrefix(command, "clusteradm "), "NEW", "first", 1))
	if j.State != api.TaskDone || j.Loss == nil || !slices.Equal(j.Loss.Ranges, []api.LostRange{{Offset: part, Length: part}}) {
		t.Fatalf("the restore ended as %s", cluster.JSON(j))
	}
	refusal(t, n, "snapshot create first early")
	runOnce(t, n, strings.TrimPrefix(problem(api.ProblemVolumeIncomplete, "first", true).Command, "clusteradm ")+" --yes")
	clear(image[part:])
	expect("first", image)

	t.Log("a lost range of the incremental backup has the data of the full backup")
	bucket.flipBit(t, "data/"+incremental)
	inPlace := "volume recover db --from r/" + incremental + " --skip-damaged"
	j = job("backup restore r " + incremental + " db --in-place --skip-damaged --yes")
	if j.State != api.TaskFailed || j.Loss == nil || j.Loss.Bytes != 2*part || !strings.HasSuffix(j.Next, inPlace) {
		t.Fatalf("the restore must list its loss before it replaces the volume: %s", cluster.JSON(j))
	}
	if p := problem(api.ProblemVolumeIncomplete, "restore-"+j.ID, true); !strings.Contains(p.Action, "recovery from the backup with --skip-damaged") {
		t.Errorf("status advises: %s", p.Action)
	}
	if out := runOnce(t, n, inPlace+" --yes"); !strings.Contains(out, "already filled") || !strings.Contains(out, "could not be read") {
		t.Fatal(out)
	}
	expect("db", image)
}

// TestBackupThatAnotherClusterRestoresIsNotRemoved keeps a restore waiting while its backup expires.
func TestBackupThatAnotherClusterRestoresIsNotRemoved(t *testing.T) {
	t.Parallel()
	bucket := &faultyBucket{objects: map[string][]byte{}, fault: func(string, string) int { return 0 }}
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)
	owner, other, secret := inprocess.New(t, 1).Up(), inprocess.New(t, 1).Up(), filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []*inprocess.Cluster{owner, other} {
		runOnce(t, c.Leader(), "backup repository add r "+server.URL+"/bucket --region r1 --access-key key --secret-key-file "+secret)
	}
	n := owner.Leader()
	backups := func(want int) []api.Backup {
		t.Helper()
		return await(t, owner, api.PathRepositories+"/r/backups", fmt.Sprint("the repository has ", want, " backups"),
			func(l api.List[api.Backup]) bool { return len(l.Items) == want }).Items
	}
	runOnce(t, n, "volume create db --size 1M")
	runOnce(t, n, "schedule add backup nightly --when monthly --repository r --keep 1 --full-every 1")
	runOnce(t, n, "schedule run nightly --wait")
	id := backups(1)[0].ID
	bucket.fail(func(method, key string) int {
		if method == http.MethodGet && strings.HasPrefix(key, "data/"+id) {
			return http.StatusBadRequest
		}
		return 0
	})
	words := strings.Fields(runOnce(t, other.Leader(), "backup restore r "+id+" db --no-wait -o name"))
	job := words[len(words)-1]
	await(t, other, api.PathBackupJobs+"/"+job, "the restore has tried to read", func(j api.BackupJob) bool {
		return strings.Contains(j.Why, "injected fault")
	})

	runOnce(t, n, "schedule run nightly --wait")
	backups(2)
	if out := refusal(t, n, "backup remove r "+id+" --yes"); !strings.Contains(out, job) {
		t.Fatalf("the refusal does not name job %s: %s", job, out)
	}
	bucket.fail(func(string, string) int { return 0 })
	runOnce(t, other.Leader(), "backup job wait "+job)
	runOnce(t, n, "schedule run nightly --wait")
	backups(1)
}
