package features

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestWaitingJobFollowsItsRepository(t *testing.T) {
	t.Parallel()
	old, moved := t.TempDir(), filepath.Join(t.TempDir(), "moved")
	s := newRetentionSite(t, 1, old, "")
	s.must(os.Rename(old, moved))
	s.run("backup create r db --no-wait")
	awaitState := func(state api.TaskState) {
		await(t, s.c, api.PathBackupJobs, "the job is "+string(state), func(l api.List[api.BackupJob]) bool {
			return len(l.Items) == 1 && l.Items[0].State == state
		})
	}
	awaitState(api.TaskWaiting)
	s.run("backup repository edit r --location " + moved)
	awaitState(api.TaskDone)
	s.run("backup verify r " + s.backups(1)[0].ID)
}

func TestRecoveryReadsOnlyWhatItNeeds(t *testing.T) {
	t.Parallel()
	bucket := &faultyBucket{objects: map[string][]byte{}, fault: func(string, string) int { return 0 }}
	var manifests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/manifests/") {
			manifests.Add(1)
		}
		bucket.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	secret := siteFile(t, siteSecret)
	location := server.URL + "/bucket --region here --access-key key --secret-key-file " + secret + " --passphrase-file " + secret
	s := retentionSite{t, inprocess.New(t, 1).Up()}
	s.run("backup repository add r " + location)
	for _, name := range []string{"db", "log"} {
		cluster.NewCaller(t, s.c.Leader().API()).CreateVolume(api.VolumeCreate{Name: name, Size: 1 << 20})
	}
	s.run("schedule add backup nightly --when monthly --repository r --volume db --volume log --together --full-every 1")
	for range 3 {
		time.Sleep(time.Second) // IDs have whole seconds
		s.run("schedule run nightly --wait")
	}
	all := s.backups(6)
	m := newSite(t, 1).Leader()
	runOnce(t, m, "backup repository add r "+location)
	expect := func(want []api.Backup) {
		t.Helper()
		plan := runOnce(t, m, "site recover r --dry-run -o json")
		for _, b := range want {
			if !strings.Contains(strings.Join(strings.Fields(plan), ""), fmt.Sprintf(`"backup":%q`, b.ID)) {
				t.Errorf("the plan does not restore %s: %s", b.ID, plan)
			}
		}
	}
	manifests.Store(0)
	if expect(all[4:]); manifests.Load() != 2 {
		t.Errorf("the plan has read %d manifests for 2 volumes", manifests.Load())
	}

	t.Log("only one volume has a backup of the last moment, so the plan reads further")
	s.run("backup remove r " + all[5].ID + " --yes")
	expect(all[2:4])
}
