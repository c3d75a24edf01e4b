package volumebackup

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func jobOf(kind api.TaskKind, repository, subject string) *job {
	return &job{Subject: subject, BackupJob: api.BackupJob{ID: uuid.NewString(), Kind: kind, Repository: repository, Backup: "b"}}
}

func TestJobsExcludeEachOther(t *testing.T) {
	const write, read, remove = api.TaskBackup, api.TaskBackupRestore, api.TaskBackupRemove
	removing := func(ids ...string) *job {
		j := jobOf(remove, "r", "v")
		j.Remove = ids
		return j
	}
	expiring := removing("b")
	expiring.Scope = scopeExpired
	// The volume of a backup without a manifest is unknown, but its ID has a hash of the volume.
	incomplete := jobOf(remove, "r", "")
	incomplete.Backup = repo.NewID(time.Now(), "v")
	for name, tc := range map[string]struct {
		jobs    []*job
		blocked bool
	}{
		"two backups of a volume":                   {[]*job{jobOf(write, "r", "v"), jobOf(write, "r", "v")}, true},
		"removal during a backup":                   {[]*job{jobOf(write, "r", "v"), jobOf(remove, "r", "v")}, true},
		"restore of a backup that is being removed": {[]*job{removing("b"), jobOf(read, "r", "v")}, true},
		"restore of a backup that is expiring":      {[]*job{expiring, jobOf(read, "r", "v")}, false},
		"restore during another removal":            {[]*job{removing("a"), jobOf(read, "r", "v")}, false},
		"restore behind a blocked removal":          {[]*job{jobOf(write, "r", "v"), removing(), jobOf(read, "r", "v")}, false},
		"removal during a restore":                  {[]*job{jobOf(read, "r", "v"), removing()}, false},
		"incomplete backup of the volume":           {[]*job{jobOf(write, "r", "v"), incomplete}, true},
		"incomplete backup of another volume":       {[]*job{jobOf(write, "r", "w"), incomplete}, false},
		"backup behind a blocked one":               {[]*job{jobOf(write, "r", "v"), jobOf(write, "r", "v"), jobOf(write, "r", "w")}, false},
		"restore during backups":                    {[]*job{jobOf(write, "r", "u"), jobOf(write, "r", "v"), jobOf(read, "r", "v")}, false},
		"another repository":                        {[]*job{jobOf(write, "r", "v"), jobOf(write, "s", "v")}, false},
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

func TestBackupThatIsBeingReadIsNotRemoved(t *testing.T) {
	reader, removal := jobOf(api.TaskBackupRestore, "r", "v"), jobOf(api.TaskBackupRemove, "r", "v")
	s := state{Jobs: []*job{removal, reader}}
	if got := s.beginRemoval(removal, []string{"b", "a"}); got != reader.ID || removal.Remove != nil {
		t.Errorf("the removal of %v has begun, and waits for %q", removal.Remove, got)
	}

	entry := func(id, parent string) repo.Entry {
		return repo.Entry{Manifest: repo.Manifest{ID: id, Parent: parent, Volume: repo.Volume{UUID: "v"}}}
	}
	removal.Scope, removal.Backup, removal.Policy.Keep = scopeExpired, "new", 1
	ids, err := s.expired(removal, repo.Catalog{entry("old", ""), entry("a", ""), entry("b", "a"), entry("new", "")}, "")
	if err != nil || s.beginRemoval(removal, ids) != "" || !slices.Equal(removal.Remove, []string{"old"}) {
		t.Errorf("the retention selects %v and removes %v: %v", ids, removal.Remove, err)
	}
}

// No job ends, as if all repositories were unreachable.
func TestSchedulesLeaveRoomForEachOtherAndARestore(t *testing.T) {
	for schedules, s := range map[int]*state{32: {}, 1000: {keyed: true}} {
		for schedule := range schedules {
			for volume := range 8 {
				j := jobOf(api.TaskBackup, "r", "v")
				j.Policy.Schedule = fmt.Sprint("s", schedule)
				err := s.admit(j)
				if err != nil && (volume == 0 || corejob.IsRefusal(err)) {
					t.Fatalf("volume %d of schedule %d: %v", volume, schedule, err)
				} else if err != nil {
					break
				}
				s.Jobs = append(s.Jobs, j)
			}
		}
		if len(s.Jobs) > s.limits().unfinished-16 {
			t.Errorf("the schedules have started %d jobs", len(s.Jobs))
		}
		must(t, s.admit(jobOf(api.TaskBackupRestore, "r", "v")))
	}
}

// A new leader would repeat the backup if it did not find the job.
func TestBackupIsKeptAsLongAsItsCleanup(t *testing.T) {
	backup := jobOf(api.TaskBackup, "r", "v")
	backup.Policy = Policy{Schedule: "s", Keep: 1}
	s, now := state{Jobs: []*job{backup}}, time.Now()
	finishOthers := func() {
		for range 2 * s.limits().finished {
			now = now.Add(time.Second)
			s.Jobs = append(s.Jobs, jobOf(api.TaskBackupVerify, "r", "w"))
			s.finish(s.Jobs[len(s.Jobs)-1], now, outcome{}, nil)
		}
	}
	s.finish(backup, now, outcome{}, nil)
	finishOthers()
	if s.job(backup.ID) == nil {
		t.Fatal("the backup was dropped before its cleanup has ended")
	}
	s.finish(s.job(CleanupID(backup.ID)), now, outcome{}, nil)
	finishOthers()
	if len(s.Jobs) > s.limits().finished+1 {
		t.Errorf("%d jobs are kept", len(s.Jobs))
	}
}

func TestFailedCleanupIsRepeatedAfterTheNextBackup(t *testing.T) {
	failed, next := jobOf(api.TaskBackup, "r", "v"), jobOf(api.TaskBackup, "r", "v")
	next.Backup = "next"
	s := state{Jobs: []*job{failed, next}}
	end := func(j *job, cause error) {
		s.finish(j, time.Now(), outcome{}, cause)
		s.trackAbandoned(j)
	}
	end(failed, failure("", "denied"))
	end(s.job(CleanupID(failed.ID)), failure("", "denied"))
	end(next, nil)
	jobs := s.unfinished()
	if len(jobs) != 1 || jobs[0].Scope != scopeAbandoned || jobs[0].Backup != failed.Backup || len(s.Series[0].Abandoned) > 0 {
		t.Errorf("the jobs are %+v, and the series is %+v", jobs, s.Series[0])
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
		"stop":                       {corejob.ErrStopped, true, []string{"b"}},
		"failure after the manifest": {failure("", "lost"), false, nil},
	} {
		c := repo.Catalog{entry("foreign", "other", "s", "v"), entry("manual", "c", "", "v"), entry("neighbor", "c", "s", "w"),
			entry("old", "c", "s", "v"), entry("b", "c", "s", "v")}
		c.Find("b").Incomplete = tc.incomplete
		j := jobOf(api.TaskBackup, "r", "v")
		j.Policy = Policy{Schedule: "s", Keep: 1}
		s := state{Jobs: []*job{j}}
		s.finish(j, time.Now(), outcome{}, tc.cause)
		cleanup := s.job(CleanupID(j.ID))
		got, err := cleanup.selectRemovals(c)
		if cleanup.Scope == scopeExpired {
			got, err = s.expired(cleanup, c, "c")
		}
		if err != nil || !slices.Equal(got, tc.want) {
			t.Errorf("%s: removes %v, %v", name, got, err)
		}
	}
}
