package leader

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

var noon = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

// deletedVolume returns a volume that was deleted at noon by the log entry with the given index.
func deletedVolume(name string, index uint64, keep time.Duration) storage.Volume {
	k := &storage.Kept{Keep: storage.Keep{At: noon}, Index: index}
	if keep > 0 {
		k.Until = noon.Add(keep)
	}
	return storage.Volume{Name: name, State: storage.Deleted, Config: replica.Config{UUID: name}, Kept: k}
}

func names(es []purge) string {
	var out []string
	for _, e := range es {
		out = append(out, e.name)
	}
	return strings.Join(out, " ")
}

// TestRetentionOfDeletedVolumes checks that once a leader has seen a deleted volume, its retention
// period is measured only on the boot clock.
func TestRetentionOfDeletedVolumes(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	a, b, restored := deletedVolume("a", 1, day), deletedVolume("b", 2, 2*day), deletedVolume("restored", 3, 0)
	start := env.Boot(time.Hour)
	type look struct {
		after time.Duration // since the leader's election
		wall  time.Time     // zero if no majority reports a time
		want  string
	}
	for name, looks := range map[string][]look{
		"a day":                       {{0, noon, ""}, {day - 1, noon.Add(day), ""}, {day, noon, "a"}, {2 * day, noon, "a b"}},
		"clocks that are set forward": {{0, noon, ""}, {time.Second, noon.Add(365 * day), ""}, {day, noon.Add(365 * day), "a"}},
		"clocks that are set back":    {{0, noon, ""}, {day, noon.Add(-365 * day), "a"}},
		"a new leader":                {{0, noon.Add(day - 2*time.Hour), ""}, {2 * time.Hour, noon, "a"}},
		"one after two days":          {{0, noon.Add(2 * day), ""}, {minRetention, noon.Add(2*day + minRetention), "a b"}},
		"too few nodes that say it": {{0, time.Time{}, ""}, {3 * day, time.Time{}, ""}, {3 * day, noon, ""},
			{4 * day, noon, "a"}},
		"one that runs since long ago": {{100 * day, noon.Add(100 * day), ""},
			{100*day + minRetention, noon.Add(100*day + minRetention), "a b"}},
		"a clock that was far ahead": {{0, noon.Add(365 * day), ""}, {minRetention, noon, ""},
			{minRetention + day - 1, noon.Add(day), ""}, {minRetention + day, noon.Add(day), "a"}},
	} {
		var k purgePlanner
		for _, l := range looks {
			if got := names(k.next(start.Add(l.after), l.wall, []storage.Volume{a, b, restored}, nil)); got != l.want {
				t.Errorf("%s: %v later, at %v: %q goes, not %q", name, l.after, l.wall, got, l.want)
			}
		}
	}

	// The volume was undeleted and then deleted again.
	var k purgePlanner
	k.next(start, noon, []storage.Volume{a}, nil)
	again := deletedVolume("a", 9, 3*day)
	if got := k.next(start.Add(2*day), noon.Add(2*day), []storage.Volume{again}, nil); len(got) != 0 || len(k.due) != 1 {
		t.Errorf("%v goes for its first deletion; remembered: %v", names(got), k.due)
	}
}

// TestPurgeForFreeSpace checks that a node that is low on space has its oldest deleted volumes
// purged, and no more of them than necessary.
func TestPurgeForFreeSpace(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	all := []storage.Volume{
		deletedVolume("a", 1, time.Hour), deletedVolume("b", 2, time.Hour), deletedVolume("r", 3, 0),
		deletedVolume("c", 4, time.Hour),
	}
	room := func(free int64, takes map[string]int64) lease.DiskSpace {
		for id := range takes {
			takes[id] *= gib
		}
		return lease.DiskSpace{Volumes: api.Space{Size: 100 * gib, Free: free * gib}, Deleted: takes} // 5.25 GiB are kept free
	}
	type of = map[string]int64
	for name, c := range map[string]struct {
		rooms map[string]lease.DiskSpace
		want  string
	}{
		"enough is left":                {map[string]lease.DiskSpace{"n1": room(6, of{"a": 1, "b": 1, "c": 1})}, ""},
		"the oldest":                    {map[string]lease.DiskSpace{"n1": room(5, of{"a": 9, "b": 9, "c": 9})}, "a"},
		"as many as it takes":           {map[string]lease.DiskSpace{"n1": room(0, of{"a": 6, "b": 6, "c": 9})}, "a b"},
		"not those that lie elsewhere":  {map[string]lease.DiskSpace{"n1": room(5, of{"c": 9}), "n2": room(50, of{"a": 9})}, "c"},
		"never one of a restored state": {map[string]lease.DiskSpace{"n1": room(0, of{"r": 50})}, ""},
		"two nodes, and one helps both": {map[string]lease.DiskSpace{"n1": room(5, of{"a": 9, "b": 9}),
			"n2": room(5, of{"a": 9, "c": 9})}, "a"},
		"two nodes, one volume for each": {map[string]lease.DiskSpace{"n1": room(5, of{"b": 9}),
			"n2": room(5, of{"c": 9})}, "b c"},
		"nothing is known of the room": {map[string]lease.DiskSpace{"n1": {Deleted: of{"a": 1}}}, ""},
	} {
		var k purgePlanner
		if got := names(k.next(env.Boot(time.Hour), noon, all, c.rooms)); got != c.want {
			t.Errorf("%s: %q goes, not %q", name, got, c.want)
		}
	}

	state := &storage.State{Deleted: map[string]*storage.Volume{"a": &all[0], "b": &all[1]}, OverAllowance: []string{"t"}}
	all[1].Owner = "t"
	rooms := map[string]lease.DiskSpace{"n1": room(5, of{"a": 9, "b": 9})}
	if got := names(new(purgePlanner).next(env.Boot(time.Hour), noon, purgeOrder(state), rooms)); got != "b" {
		t.Errorf("%q is purged before the volume of a tenant that exceeds its allowance", got)
	}

	// Nothing else is purged until the node has reported its new free space.
	var k purgePlanner
	now := env.Boot(time.Hour)
	for _, c := range []struct {
		after time.Duration
		left  []storage.Volume
		takes of
		want  string
	}{
		{0, all, of{"a": 9, "b": 9}, "a"},
		{spaceReportDelay - 1, all[1:], of{"b": 9}, ""},
		{time.Minute, all[1:], of{"a": 9, "b": 9}, ""}, // the files of a still exist
		{time.Minute, all[1:], of{"b": 9}, "b"},
	} {
		short := map[string]lease.DiskSpace{"n1": room(5, c.takes)}
		if got := names(k.next(now.Add(c.after), noon, c.left, short)); got != c.want {
			t.Errorf("%v later %q goes, not %q", c.after, got, c.want)
		}
	}
}

func TestRetention(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft)
	ld := New(t.Context(), Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(time.Second), clock)})
	if k := ld.Retention(); k == nil || k.Until.Sub(k.At) != 24*time.Hour {
		t.Errorf("by default: %+v", k)
	}
	ld.Config.Storage.KeepDeleted = 0
	if k := ld.Retention(); k != nil {
		t.Errorf("not wanted: %+v", k)
	}
}

func TestAReservationDoesNotEraseADeletedVolume(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	v := deletedVolume("a", 1, time.Hour)
	v.Config.ISR = []string{"n1"}
	s := &storage.State{Deleted: map[string]*storage.Volume{"a": &v}}
	room := lease.DiskSpace{Volumes: api.Space{Size: 100 * gib, Free: 50 * gib}} // the node has not measured the volume yet
	for _, c := range []struct {
		node    string
		bytes   int64
		refused bool
	}{{"n1", 40 * gib, false}, {"n1", 45 * gib, true}, {"n2", 45 * gib, false}} {
		if err := RefuseReservation(s, c.node, room, c.bytes); (err != nil) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
