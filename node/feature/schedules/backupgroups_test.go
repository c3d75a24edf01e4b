package schedules

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestGroupsOfBackups(t *testing.T) {
	s := &storage.State{Volumes: map[string]*storage.Volume{"clone": {State: storage.Ready, Origin: &storage.Origin{}}}}
	for id, owner := range map[string]string{"a": "", "b": "", "c": "", "t": "k8s", "u": "k8s"} {
		s.Volumes[id] = &storage.Volume{State: storage.Ready, Owner: owner}
		s.Volumes[id].Config.UUID = id
	}
	type volumes = map[string][]string
	for name, tc := range map[string]struct {
		p        api.BackupSchedule
		services volumes
		want     string
	}{
		"no service":         {want: ""},
		"service":            {services: volumes{"db": {"b", "a"}, "web": {"c"}}, want: "db:ab"},
		"unsuitable volume":  {services: volumes{"db": {"a", "clone", "gone", "c"}}, want: "db:ac"},
		"part of a service":  {api.BackupSchedule{Volumes: []string{"a", "t"}}, volumes{"db": {"a", "b"}}, ""},
		"shared volume":      {services: volumes{"db": {"a", "b"}, "web": {"b", "c"}}, want: ":abc"},
		"named together":     {api.BackupSchedule{Volumes: []string{"a", "t"}, Together: true}, nil, ":at"},
		"together by owner":  {api.BackupSchedule{Together: true}, volumes{"db": {"a", "b"}}, ":abc :tu"},
		"together a service": {api.BackupSchedule{Volumes: []string{"a", "b"}, Together: true}, volumes{"db": {"a", "b", "c"}}, "db:ab"},
	} {
		var got []string
		for _, g := range groupBackups(s, tc.p, backedUp(s, tc.p), tc.services) {
			got = append(got, g.service+":"+strings.Join(g.volumes, ""))
		}
		if slices.Sort(got); strings.Join(slices.Compact(got), " ") != tc.want {
			t.Errorf("%s: the groups are %q, want %q", name, got, tc.want)
		}
	}
}

// A new leader must continue with the snapshot of its predecessor, even if a volume has lost it.
func TestRunFindsItsSnapshot(t *testing.T) {
	snapshot := func(id uint64, run string, group ...string) storage.Snapshot {
		return storage.Snapshot{ID: id, State: storage.SnapshotReady, Request: "group" + runTag(run), Group: group}
	}
	s := &storage.State{Volumes: map[string]*storage.Volume{"a": {}, "b": {Snapshots: []storage.Snapshot{
		snapshot(1, "last", "a", "b"), snapshot(2, "this", "a", "b"), snapshot(3, "this", "b", "c")}}}}
	g := &backupGroup{volumes: []string{"a", "b"}}
	if this, next := g.earlierSnapshot(s, "this"), g.earlierSnapshot(s, "next"); this != 2 || next != 0 {
		t.Errorf("this run has snapshot %d, and the next run has %d", this, next)
	}
}
