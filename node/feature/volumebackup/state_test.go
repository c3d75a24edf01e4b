package volumebackup

import (
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func jobOf(kind api.TaskKind, repository, subject string) *job {
	return &job{Subject: subject, BackupJob: api.BackupJob{ID: uuid.NewString(), Kind: kind, Repository: repository, Backup: "b"}}
}

func TestJobsExcludeEachOther(t *testing.T) {
	const write, read, remove = api.TaskBackup, api.TaskBackupRestore, api.TaskBackupRemove
	for name, tc := range map[string]struct {
		jobs    []*job
		blocked bool
	}{
		"two backups of a volume":       {[]*job{jobOf(write, "r", "v"), jobOf(write, "r", "v")}, true},
		"removal during a backup":       {[]*job{jobOf(write, "r", "v"), jobOf(remove, "r", "v")}, true},
		"restore during a removal":      {[]*job{jobOf(remove, "r", "v"), jobOf(read, "r", "v")}, true},
		"removal for an unknown volume": {[]*job{jobOf(read, "r", "v"), jobOf(remove, "r", "")}, true},
		"third backup":                  {[]*job{jobOf(write, "r", "u"), jobOf(write, "r", "v"), jobOf(write, "r", "w")}, true},
		"restore during backups":        {[]*job{jobOf(write, "r", "u"), jobOf(write, "r", "v"), jobOf(read, "r", "v")}, false},
		"another repository":            {[]*job{jobOf(write, "r", "v"), jobOf(write, "s", "v")}, false},
	} {
		s, last := state{Jobs: tc.jobs}, tc.jobs[len(tc.jobs)-1]
		if blocked := s.blocker(last) != nil; blocked != tc.blocked {
			t.Errorf("%s: blocked is %v", name, blocked)
		}
		if s.finish(tc.jobs[0], time.Now(), outcome{}, nil); s.blocker(last) != nil {
			t.Errorf("%s: still blocked after the first job", name)
		}
	}
}

func TestCleanupRemovesOnlyItsOwnBackups(t *testing.T) {
	entry := func(id, clusterID, schedule, volume string) repo.Entry {
		return repo.Entry{Manifest: repo.Manifest{ID: id, Cluster: clusterID, Schedule: schedule, Volume: repo.Volume{UUID: volume}}}
	}
	for name, tc := range map[string]struct {
		cause      error
		incomplete bool
		want       []string
	}{
		"success":                    {nil, false, []string{"old"}},
		"failure":                    {failure("", "lost"), true, []string{"b"}},
		"stop":                       {errStopped, true, []string{"b"}},
		"failure after the manifest": {failure("", "lost"), false, nil},
	} {
		c := repo.Catalog{entry("foreign", "other", "s", "v"), entry("manual", "c", "", "v"), entry("neighbor", "c", "s", "w"),
			entry("old", "c", "s", "v"), entry("b", "c", "s", "v")}
		c.Find("b").Incomplete = tc.incomplete
		j := jobOf(api.TaskBackup, "r", "v")
		j.Policy = Policy{Schedule: "s", Keep: 1}
		s := state{Jobs: []*job{j}}
		s.finish(j, time.Now(), outcome{}, tc.cause)
		if got, err := s.job(CleanupID(j.ID)).selectRemovals(c, "c"); err != nil || !slices.Equal(got, tc.want) {
			t.Errorf("%s: removes %v, %v", name, got, err)
		}
	}
}
