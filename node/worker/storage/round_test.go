package storage

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TestRoundsCheckOnlyChangedVolumes checks that a round processes only changed volumes, and that a change
// without a notification is found eventually.
func TestRoundsCheckOnlyChangedVolumes(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	clock := env.NewManual(env.Boot(time.Hour))
	w.clock, w.kick = clock, make(chan struct{}, 1)
	a, b := record("a", fsmstorage.Ready, 4096), record("b", fsmstorage.Ready, 4096)
	state := func(members string, recs ...*fsmstorage.Volume) *desired {
		d := &desired{node: "n1", inc: 1, rawMembers: json.RawMessage(members)}
		d.storage.Volumes = map[string]*fsmstorage.Volume{}
		for _, r := range recs {
			d.storage.Volumes[r.Config.UUID] = r
		}
		return d
	}
	// look returns the volumes that a round checks.
	look := func(want *desired, gate string) (ids string) {
		r := w.begin(want, gate)
		for _, id := range []string{"a", "b"} {
			v, rec := w.vols[id], want.storage.Volumes[id]
			if v == nil {
				v = &volume{uuid: id}
				w.vols[id] = v
			} else if r.skips(v, rec) {
				continue
			}
			v.lastCheck.rec, v.lastCheck.round, v.lastCheck.again = rec, r.number, r.now.Add(recheckInterval)
			ids += id
		}
		return ids
	}

	now := state("1", a, b)
	changed := a.Clone()
	next := state("1", &changed, b)
	for _, step := range []struct {
		what string
		do   func()
		want *desired
		gate string
		ids  string
	}{
		{"the first round", nil, now, "serving", "ab"},
		{"nothing", nil, now, "serving", ""},
		{"a state in which nothing changed", nil, state("1", a, b), "serving", ""},
		{"a member or a store said something", func() { w.checkVolume("b") }, now, "serving", "b"},
		{"that once", nil, now, "serving", ""},
		{"a record", nil, next, "serving", "a"},
		{"something that may concern all", w.checkAll, next, "serving", "ab"},
		{"the gate", nil, next, "orphaned", "ab"},
		{"the members", nil, state("2", &changed, b), "orphaned", "ab"},
		{"a while", func() { clock.Step(recheckInterval) }, state("2", &changed, b), "orphaned", "ab"},
		{"nothing again", nil, state("2", &changed, b), "orphaned", ""},
	} {
		if step.do != nil {
			step.do()
		}
		if ids := look(step.want, step.gate); ids != step.ids {
			t.Errorf("%s: a round looks at %q, want %q", step.what, ids, step.ids)
		}
	}
}

// TestReportsOfARound checks that unchanged replicas get the identical report, and that a removed
// replica gets none.
func TestReportsOfARound(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	want := &desired{node: "n1", inc: 1, rawMembers: json.RawMessage("1")}
	want.storage.Volumes = map[string]*fsmstorage.Volume{}
	for _, id := range []string{"b", "a", "c"} {
		rec := record(id, fsmstorage.Ready, 4096)
		want.storage.Volumes[id] = rec
		w.vols[id] = &volume{uuid: id, serving: true, lastCheck: lastCheck{rec: rec, round: 1}}
	}
	first := w.reports(want, w.begin(want, "serving"))
	if len(first) != 3 || first[0].UUID != "a" || first[2].UUID != "c" || first[1].State != "serving" {
		t.Fatalf("%+v", first)
	}
	if again := w.reports(want, w.begin(want, "serving")); &again[0] != &first[0] {
		t.Error("nothing is new, and the reports are others")
	}

	r := w.begin(want, "serving")
	w.vols["b"].serving, w.vols["b"].lastCheck.round = false, r.number
	next := w.reports(want, r)
	if next[1].State != "opening" || next[0] != first[0] || first[1].State != "serving" {
		t.Errorf("%+v\nwas %+v", next, first)
	}
	delete(w.vols, "a")
	if last := w.reports(want, w.begin(want, "serving")); len(last) != 2 || last[0].UUID != "b" {
		t.Errorf("%+v", last)
	}
}

// TestRoundsSkipDegradedVolumes checks that a node that is down does not make every round process all
// of its volumes, and that failovers and resyncs are still followed in every round.
func TestRoundsSkipDegradedVolumes(t *testing.T) {
	t.Parallel()
	rec := record("a", fsmstorage.Ready, 4096)
	rec.Copies = []string{"n1"}
	v := &volume{member: &localReplica{}, lastCheck: lastCheck{rec: rec}}
	healthy, absent := replica.Peer{InSync: true, Connected: true}, replica.Peer{Dirty: 4096}
	for name, c := range map[string]struct {
		peers []replica.Peer
		want  time.Duration
	}{
		"healthy":         {[]replica.Peer{healthy, healthy}, recheckInterval},
		"degraded":        {[]replica.Peer{absent, healthy}, degradedInterval},
		"connection lost": {[]replica.Peer{absent, {InSync: true}}, 0},
		"resync":          {[]replica.Peer{absent, {Connected: true}}, 0},
	} {
		report := &ipc.VolumeReport{State: "serving", Replica: &replica.State{Peers: c.peers}}
		if got := v.recheckAfter(&desired{node: "n1"}, report); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
