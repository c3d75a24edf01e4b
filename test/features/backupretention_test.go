package features

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore/s3test"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// retentionSite is a cluster with the volume db, the repository r and the schedule nightly.
type retentionSite struct {
	t *testing.T
	c *inprocess.Cluster
}

func newRetentionSite(t *testing.T, nodes int, location, schedule string) retentionSite {
	s := retentionSite{t, inprocess.New(t, nodes).Up()}
	s.run("backup repository add r " + location)
	cluster.NewCaller(t, s.c.Leader().API()).CreateVolume(api.VolumeCreate{Name: "db", Size: 1 << 20})
	s.run("schedule add backup nightly --when monthly --repository r " + schedule)
	return s
}

func (s retentionSite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s retentionSite) run(command string) string {
	s.t.Helper()
	return runOnce(s.t, s.c.Leader(), command)
}

func (s retentionSite) refused(command, text string) {
	s.t.Helper()
	if out := refusal(s.t, s.c.Leader(), command); !strings.Contains(out, text) {
		s.t.Fatalf("%s does not mention %q: %s", command, text, out)
	}
}

func (s retentionSite) backups(want int) []api.Backup {
	s.t.Helper()
	l, err := api.Get[api.List[api.Backup]](s.t.Context(), s.c.Leader().API(), api.PathRepositories+"/r/backups")
	if err != nil || len(l.Items) != want {
		s.t.Fatalf("want %d backups: %v %s", want, err, cluster.JSON(l))
	}
	return l.Items
}

func (s retentionSite) awaitDamage(id string, present bool) {
	s.t.Helper()
	await(s.t, s.c, api.PathStatus, fmt.Sprint("status reports ", id, ": ", present), func(st api.Status) bool {
		return !st.Stale && (cluster.Problem(st, api.ProblemBackupDamaged, "r/"+id) != nil) == present
	})
}

func TestRetentionKeepsWhatMayBeNeeded(t *testing.T) {
	t.Parallel()
	const nightly = "schedule run nightly --wait"
	dir := t.TempDir()
	s := newRetentionSite(t, 1, dir, "--keep 1 --full-every 1")
	s.run(nightly)
	s.run("backup create r db")
	manual := s.backups(2)[1]

	t.Log("the manual backup loses its manifest, so its parent stays and status reports it")
	manifest, aside := filepath.Join(dir, "manifests", manual.ID), filepath.Join(dir, "aside")
	s.must(os.Rename(manifest, aside))
	s.refused(nightly, "the manifest is missing")
	s.backups(3)
	s.awaitDamage(manual.ID, true)
	s.must(os.Rename(aside, manifest))
	s.run(nightly)
	s.awaitDamage(manual.ID, false)
	s.run("backup verify r " + manual.ID)
	newest := s.backups(3)[2]

	t.Log("a cluster with the same names removes none of these backups, unless a user insists")
	other := newRetentionSite(t, 1, dir, "--keep 1 --full-every 1")
	other.run(nightly)
	other.backups(4)
	other.refused("backup remove r "+newest.ID+" --yes", "--other-cluster")
	if out := other.run("backup remove r " + manual.Parent + " --dependents --yes"); !strings.Contains(out, "another cluster") {
		t.Errorf("the removal of an older chain has no warning: %s", out)
	}
	other.run("backup remove r " + newest.ID + " --other-cluster --yes")
	other.backups(1)
}

func TestRetentionVerifiesBeforeItRemovesTheLastOtherChain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := newRetentionSite(t, 1, dir, "--keep 2 --full-every 2")
	for range 3 {
		s.run("schedule run nightly --wait")
	}
	full := s.backups(3)[2].ID
	parts, err := filepath.Glob(filepath.Join(dir, "data", full, "*"))
	s.must(err)
	part, err := os.ReadFile(parts[0])
	s.must(err)
	part[0] ^= 1
	s.must(os.WriteFile(parts[0], part, 0o600))
	s.refused("schedule run nightly --wait", full+" is damaged")
	s.run("backup verify r " + s.backups(4)[1].ID)
	s.awaitDamage(full, true)
}

func TestRetentionWaitsAtTheErasureGate(t *testing.T) {
	t.Parallel()
	s := newRetentionSite(t, 3, t.TempDir(), "--keep 1 --full-every 1 --keep-daily 1")
	s.run("schedule run nightly --wait")
	first := s.backups(1)[0].ID
	waiting := func(l api.Erasures) bool {
		return slices.ContainsFunc(l.Items, func(e api.Erasure) bool { return e.Kind == api.EraseBackup && e.Backup == first })
	}
	skewed := s.c.Nodes[(slices.Index(s.c.Nodes, s.c.Leader())+1)%3]
	setClock := func(d time.Duration) {
		s.c.SetClockError(skewed, d)
		await(t, s.c, api.PathStatus, fmt.Sprint("the clock is wrong by ", d), func(st api.Status) bool {
			return !st.Stale && (d != 0) == slices.ContainsFunc(st.Problems, func(p api.Problem) bool {
				return p.Code == api.ProblemNodeClockSkew
			})
		})
	}
	setClock(time.Hour)
	s.run("schedule run nightly --wait")
	s.backups(2)
	await(t, s.c, api.PathErasures, "the expired backup is listed", waiting)

	setClock(0)
	await(t, s.c, api.PathErasures, "the gate is open", func(l api.Erasures) bool { return !waiting(l) })
	s.run("schedule run nightly --wait")
	s.backups(1)
}

func TestRetentionGivesUpAndTheNextRunContinues(t *testing.T) {
	t.Parallel()
	bucket, secret := &s3test.Bucket{Versioned: true}, filepath.Join(t.TempDir(), "secret")
	var broken atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		deletesParts := r.Method == http.MethodPost || r.Method == http.MethodDelete && strings.Contains(r.URL.Path, "/data/")
		if broken.Load() && deletesParts {
			s3test.Fail(w, http.StatusBadRequest, "Broken")
		} else {
			bucket.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := newRetentionSite(t, 1, server.URL+"/bucket --region r1 --access-key key --secret-key-file "+secret, "--keep 1 --full-every 2")
	s.run("schedule run nightly --wait")
	s.run("schedule run nightly --wait")
	broken.Store(true)
	s.run("schedule run nightly")
	await(t, s.c, api.PathBackupJobs, "the retention fails", func(l api.List[api.BackupJob]) bool {
		last := l.Items[len(l.Items)-1]
		if last.Kind == api.TaskBackupRemove && last.State == api.TaskWaiting {
			s.c.Advance(30 * time.Second)
		}
		return last.State == api.TaskFailed
	})
	await(t, s.c, api.PathSchedules+"/nightly", "the run fails", func(x api.Schedule) bool { return x.Runs[0].State == api.RunFailed })

	broken.Store(false)
	if out := s.run("schedule run nightly --wait -o json"); !strings.Contains(out, "the bucket keeps versions") {
		t.Errorf("the run does not report the versions: %s", out)
	}
	await(t, s.c, api.PathRepositories+"/r/backups", "only the new chain is left",
		func(l api.List[api.Backup]) bool { return len(l.Items) == 2 })
}

func TestStoppedRemovalDoesNotBlockTheRetention(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRetentionGivesUpAndTheNextRunContinues
	t.Parallel()
	var bucket s3test.Bucket
	var hangs, deleting atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		deletesParts := r.Method == http.MethodPost || r.Method == http.MethodDelete && strings.Contains(r.URL.Path, "/data/")
		if !hangs.Load() || !deletesParts {
			bucket.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body) // the server notices a closed connection only after the body
		deleting.Store(true)
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	secret := replaceFile(t, filepath.Join(t.TempDir(), "secret"), "secret")
	s := newRetentionSite(t, 1, server.URL+"/bucket --region r1 --access-key key --secret-key-file "+secret, "--keep 1 --full-every 2")
	s.run("schedule run nightly --wait")
	s.run("schedule run nightly --wait")
	hangs.Store(true)
	s.run("schedule run nightly")
	var removal api.BackupJob
	await(t, s.c, api.PathBackupJobs, "the retention has deleted a manifest", func(l api.List[api.BackupJob]) bool {
		removal = l.Items[len(l.Items)-1]
		return deleting.Load() && removal.Kind == api.TaskBackupRemove && !removal.State.Finished()
	})
	s.run("backup job stop " + removal.ID)
	await(t, s.c, api.PathSchedules+"/nightly", "the run ends", func(x api.Schedule) bool { return x.Runs[0].State != api.RunRunning })

	hangs.Store(false)
	s.run("schedule run nightly --wait")
	await(t, s.c, api.PathRepositories+"/r/backups", "only the new chain is left",
		func(l api.List[api.Backup]) bool { return len(l.Items) == 2 })
}
