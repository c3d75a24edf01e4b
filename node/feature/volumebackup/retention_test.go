package volumebackup

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func scheduled(id, parent string) repo.Entry {
	return repo.Entry{Manifest: repo.Manifest{ID: id, Parent: parent, Cluster: "c", Schedule: "s", Volume: repo.Volume{UUID: "v"}}}
}

func retentionJob(latest string, keep int) *job {
	j := jobOf(api.TaskBackupRemove, "r", "v")
	j.Scope, j.Backup, j.Policy = scopeExpired, latest, Policy{Schedule: "s", Keep: keep}
	return j
}

func TestUnreadableManifestStopsTheRetention(t *testing.T) {
	lost := repo.Manifest{ID: repo.NewID(time.Now(), "v")}
	for name, tc := range map[string]struct {
		entries                     repo.Catalog
		abandoned, reported, blocks bool
	}{
		"damaged":               {repo.Catalog{{Manifest: lost, Damage: &repo.Damage{Backup: lost.ID}}}, false, true, true},
		"missing":               {repo.Catalog{{Manifest: lost, Incomplete: true}}, false, true, true},
		"abandoned":             {repo.Catalog{{Manifest: lost, Incomplete: true}}, true, false, false},
		"full":                  {repo.Catalog{{Manifest: lost, Incomplete: true, Independent: true}}, false, true, false},
		"full with a dependent": {repo.Catalog{{Manifest: lost, Incomplete: true, Independent: true}, scheduled("x", lost.ID)}, false, true, true},
	} {
		j := retentionJob("new", 1)
		s, c := state{Jobs: []*job{j}}, append(tc.entries, scheduled("old", ""), scheduled("new", ""))
		if tc.abandoned {
			s.trackInterrupted(j, lost.ID)
		}
		s.recordUnreadable(j, c)
		ids, err := s.expired(j, c, "c")
		if corejob.IsRefusal(err) != tc.blocks || (len(ids) == 0) != tc.blocks || (s.damageIn("r")[lost.ID] != nil) != tc.reported {
			t.Errorf("%s: removes %v, %v, and reports %v", name, ids, err, s.Damaged)
		}
		if s.recordUnreadable(j, nil); len(s.Damaged) > 0 && name != "damaged" {
			t.Errorf("%s: still reported after the manifest has returned", name)
		}
	}
}

// Each case runs a schedule for 200 nights, and counts how often the retention reads the newest chain.
func TestRetentionVerifiesRarelyButKeepsAVerifiedChain(t *testing.T) {
	for _, tc := range []struct{ keep, fullEvery, want int }{{14, 14, 13}, {30, 7, 5}, {10, 1, 19}, {1, 1, 199}} {
		var c repo.Catalog
		verified, verifications := "", 0
		for night := range 200 {
			e := scheduled(fmt.Sprint(night), "")
			if night%tc.fullEvery != 0 {
				e.Parent = fmt.Sprint(night - 1)
			}
			c = append(c, e)
			j := retentionJob(e.ID, tc.keep)
			ids, err := new(state).expired(j, c, "c")
			must(t, err)
			if len(ids) == 0 {
				continue
			}
			if j.mustVerify(c, "c", ids, verified) {
				verified = e.ID
				verifications++
			}
			c = slices.DeleteFunc(c, func(e repo.Entry) bool { return slices.Contains(ids, e.ID) })
			if c.Find(verified) == nil {
				t.Fatalf("%+v: night %d leaves no verified chain", tc, night)
			}
		}
		if verifications != tc.want {
			t.Errorf("%+v: %d verifications", tc, verifications)
		}
	}
}

func TestCleanupGivesUpOnlyAfterLastingFailures(t *testing.T) {
	now := time.Now()
	lasting := corejob.Status{Failure: &api.Error{}, Failures: minCleanupFailures, FailingSince: now.Add(-minCleanupTime)}
	brief, few, overcome := lasting, lasting, lasting
	brief.FailingSince, few.Failures, overcome.Failure = now, 1, nil
	if !keepsFailing(lasting, now) || keepsFailing(brief, now) || keepsFailing(few, now) || keepsFailing(overcome, now) {
		t.Error("a cleanup must give up after lasting failures, and only then")
	}
}

func TestRetryDoesNotForgetThePartlyDeletedBackup(t *testing.T) {
	var p removalProgress
	for _, id := range []string{"third", "second", "third", ""} {
		p.noteFailure([]string{"third", "second", "first"}, id)
	}
	if p.interrupted != "second" {
		t.Errorf("the removal remembers %q", p.interrupted)
	}
}

func TestAbsentManifestDoesNotHideDamagedData(t *testing.T) {
	j, id := retentionJob("new", 1), repo.NewID(time.Now(), "v")
	s, want := state{}, repo.Damage{Backup: id, Object: "part", Problem: "the checksum does not match"}
	s.recordDamage("r", &want)
	s.recordUnreadable(j, repo.Catalog{{Manifest: repo.Manifest{ID: id}, Incomplete: true}})
	s.recordUnreadable(j, nil)
	if got := s.damageIn("r")[id]; got == nil || *got != want {
		t.Errorf("after the manifest has returned, the known damage is %v", got)
	}
}

func TestUnfinishedRemovalExplainsOnlyWhatItHasDeleted(t *testing.T) {
	var s state
	j := retentionJob("new", 1)
	j.Remove = []string{"gone", "half", "intact"}
	s.trackSelected(j)
	incomplete := func(id string) repo.Entry { return repo.Entry{Manifest: repo.Manifest{ID: id}, Incomplete: true} }
	s.recordUnreadable(j, repo.Catalog{incomplete("half"), incomplete("unrelated"), scheduled("intact", "")})
	s.recordUnreadable(j, repo.Catalog{incomplete("half"), incomplete("unrelated"), incomplete("intact")})
	damage := s.damageIn("r")
	if got := s.seriesOf(j).Abandoned; !slices.Equal(got, []string{"half"}) || len(damage) != 2 || damage["half"] != nil {
		t.Errorf("the cleanup gets %v, and status reports %v", got, s.Damaged)
	}
}
