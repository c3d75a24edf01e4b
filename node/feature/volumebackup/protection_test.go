package volumebackup

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func TestOnlyRestorableBackupsCount(t *testing.T) {
	var s state
	var c repo.Catalog
	now, j := time.Now(), jobOf(api.TaskBackup, "r", "v")
	s.protect(j, 0)
	x := s.seriesOf(j)
	write := func(parent string, step time.Duration) string {
		now = now.Add(step)
		m := repo.Manifest{ID: repo.NewID(now, "v"), Parent: parent, Time: now, Volume: repo.Volume{UUID: "v"}}
		j.Ended, c = now, append(c, repo.Entry{Manifest: m})
		s.recordWritten(j, repo.Written{Manifest: m})
		return m.ID
	}
	expect := func(when, wantGood, wantVerified string) {
		t.Helper()
		if good, verified := s.protectionOf(x); good != wantGood || verified != wantVerified {
			t.Fatalf("%s: %q is good and %q is verified, want %q and %q", when, good, verified, wantGood, wantVerified)
		}
	}
	first := write("", time.Hour)
	x.Protection.recordVerified(first)
	second := write("", time.Hour)
	third := write(second, time.Hour)
	expect("after three backups", third, first)

	s.recordDamage("r", &repo.Damage{Backup: second})
	expect("after damage", "", "")
	c.MarkDamaged(s.damageIn("r"))
	x.Protection.review(now, c)
	expect("after the review", first, first)

	fourth := write("", -24*time.Hour)
	expect("after a step of the clock", fourth, first)
	removal := jobOf(api.TaskBackupRemove, "r", "v")
	removal.Remove, s.Jobs = []string{first}, []*job{removal}
	expect("during a removal", fourth, "")
	s.endRemoval(removal, false)
	s.Jobs = nil
	expect("after a failed removal", fourth, "")
	x.Protection.review(now, c)
	expect("if that removal has deleted nothing", fourth, first)

	x.Protection = nil
	expect("with damage in a series of release 0.3.0", "", "")
	s.clearDamage("r", second)
	expect("in a series of release 0.3.0", fourth, "")
}

func TestReviewFindsTheNewestData(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		first    time.Duration // the second backup is a day old
		schedule string        // of the second backup
		want     string
	}{
		"an old snapshot":                    {-time.Hour, "", "first"},
		"a clock that was ahead":             {-time.Hour, "nightly", "second"},
		"a time that is still in the future": {time.Hour, "", "second"},
	} {
		var p protection
		p.review(now, repo.Catalog{
			{Manifest: repo.Manifest{ID: "second", Sequence: 2, Time: now.Add(-24 * time.Hour), Schedule: c.schedule}},
			{Manifest: repo.Manifest{ID: "first", Sequence: 1, Time: now.Add(c.first)}}})
		if p.Good != c.want {
			t.Errorf("%s: the %s backup is good", name, p.Good)
		}
	}
}

func TestDoubtOutlivesItsReport(t *testing.T) {
	v := &storage.Volume{}
	v.Config.UUID, v.Config.Lineage, v.Config.ISR = "v", "first", []string{"n1", "n2"}
	p := &status.VerificationInput{Storage: &storage.State{Volumes: map[string]*storage.Volume{"v": v}}}
	j := jobOf(api.TaskBackup, "r", "v")
	j.Snapshot, j.Tracking.Lineage = 1, "first"
	s := state{Jobs: []*job{j}}
	x := s.seriesOf(j)
	s.recordWritten(j, repo.Written{Manifest: repo.Manifest{ID: "b"}})
	if why := x.distrust(p, v); why != "" || s.noteDoubts(p, true) {
		t.Fatalf("a healthy volume is distrusted: %q", why)
	}
	v.Config.Lineage = "forced"
	if x.distrust(p, v) == "" {
		t.Error("the next backup is incremental after a forced promotion")
	}

	v.Config.Lineage, p.Differences = "first", map[string]status.Difference{"v": {Bytes: 4096}}
	s.noteDoubts(p, true)
	v.Config.ISR = v.Config.ISR[:1]
	if x.distrust(p, v) == "" {
		t.Error("the next backup is incremental after the removal of a replica that differed")
	}
	if s.recordWritten(j, repo.Written{Manifest: repo.Manifest{ID: "b"}}); x.distrust(p, v) == "" {
		t.Error("the next backup builds on a backup during which the replicas differed")
	}
}

func TestChainEndsWhenASourceIsGone(t *testing.T) {
	for name, c := range map[string]struct {
		members, holders []string // at the time of the third backup
		checksums, full  bool
	}{
		"no change":                      {[]string{"n1", "n2", "n3"}, []string{"n1", "n2"}, false, false},
		"another replica":                {[]string{"n1", "n2", "n3", "n4"}, []string{"n1", "n2", "n4"}, false, false},
		"a source of the last backup":    {[]string{"n1", "n3"}, []string{"n1"}, false, true},
		"a source of an earlier backup":  {[]string{"n1", "n2"}, []string{"n1", "n2"}, false, true},
		"a rebuild on the same node":     {[]string{"n1", "n2", "n3"}, []string{"n1"}, false, true},
		"checksums have shown no damage": {[]string{"n1"}, []string{"n1"}, true, false},
	} {
		v, x := &storage.Volume{Integrity: c.checksums}, series{Base: base{"b", 2}}
		v.Config.ISR = []string{"n1", "n2", "n3"}
		first := sourcesOf(v, &storage.Snapshot{ID: 1, Nodes: v.Config.ISR}, nil)
		x.Tracking.Sources = sourcesOf(v, &storage.Snapshot{ID: 2, Nodes: v.Config.ISR[:2]}, first)
		v.Config.ISR, v.Snapshots = c.members, []storage.Snapshot{{ID: 2, State: storage.SnapshotReady, Nodes: c.holders}}
		p := &status.VerificationInput{Storage: &storage.State{Volumes: map[string]*storage.Volume{v.Config.UUID: v}}}
		if why := x.distrust(p, v); (why != "") != c.full {
			t.Errorf("%s: the backup is full because %q", name, why)
		}
	}
}
