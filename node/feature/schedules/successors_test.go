package schedules

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestGapAfterAServiceSwitchesVolumes(t *testing.T) {
	t.Parallel()
	s := &storage.State{Volumes: map[string]*storage.Volume{
		"old":      {RestoredFrom: "gone"},
		"clone":    {Source: &storage.Source{Origin: storage.Origin{Volume: "old"}}},
		"restored": {RestoredFrom: "old"},
	}}
	for id, v := range s.Volumes {
		v.Name, v.State, v.Config = id, storage.Ready, replica.Config{UUID: id}
	}
	uses := storage.Uses{{Kind: storage.UsedByClone}}
	usesOf := func(string) storage.Uses { return uses }
	for _, c := range []struct {
		used          []string // by the service
		second, wants string   // the parameters of another schedule, and the unprotected volume
	}{
		{[]string{"old"}, `{"volumes":["old"]}`, ""},
		{[]string{"old", "clone"}, `{"volumes":["old"]}`, ""},
		{[]string{"clone"}, `{"volumes":["restored"]}`, "clone"},
		{[]string{"restored"}, `{"volumes":["clone"]}`, "restored"},
		{[]string{"restored"}, `{"service":"office"}`, ""},
		{[]string{"restored"}, `{}`, ""},
	} {
		all := records{"hourly": {Job: api.JobSnapshot, Params: []byte(`{"volumes":["old"]}`)},
			"second": {Job: api.JobSnapshot, Params: []byte(c.second)}}
		got := ""
		for _, g := range findGaps(s, all, map[string][]string{"office": c.used}, usesOf) {
			got += g.successor.Name
		}
		if got != c.wants {
			t.Errorf("%+v: the gaps are %q", c, got)
		}
	}
	all := records{"nightly": {Job: api.JobBackup, Params: []byte(`{"volumes":["old"]}`)}}
	for _, kind := range []storage.UseKind{storage.UsedByLUN, storage.UsedByHost, storage.UsedByFilesystem} {
		uses[0].Kind = kind
		if gaps := findGaps(s, all, map[string][]string{"staging": {"clone", "restored"}}, usesOf); len(gaps) > 0 {
			t.Errorf("the original is used by a %v, but %v", kind, gaps)
		}
	}
}

// A schedule must fail instead of returning to the replaced data.
func TestScheduleNeverCoversAReplacedVolume(t *testing.T) {
	t.Parallel()
	s := &storage.State{Volumes: map[string]*storage.Volume{
		"old": {Name: "kept", Identity: storage.Identity{UUID: "spare"}, Replaced: &storage.Replacement{Name: "kept"}},
		"new": {Name: "db", Identity: storage.Identity{UUID: "old"}, Config: replica.Config{UUID: "new"}},
	}}
	for _, named := range [][]string{nil, {"old"}} {
		ids, _ := snapshotVolumes(s, api.SnapshotJob{Volumes: named})
		if !slices.Equal(ids, []string{"new"}) || !slices.Equal(backedUp(s, api.BackupSchedule{Volumes: named}), ids) {
			t.Errorf("a schedule for %v covers %v", named, ids)
		}
	}
	delete(s.Volumes, "new")
	if ids := namedVolumes(s, []string{"old"}); len(ids) != 1 || s.Volumes[ids[0]] != nil {
		t.Errorf("the schedule covers %v", ids)
	}
}
