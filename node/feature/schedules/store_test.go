package schedules

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

func TestSchedulesGetTheirKeysInFormat5(t *testing.T) {
	t.Parallel()
	ctx, h := t.Context(), localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft)
	r := &rig{t: t, scheduler: newScheduler(h.Base(), map[string]job{"gated": &gatedJob{}})}
	add := func(name string) error {
		_, err := r.add(ctx, admin, api.ScheduleCreate{Name: name, When: "daily"})
		return err
	}
	stored := func() (s *settings.State) {
		h.Cluster().Read(func(v machines.View) { s = v.Settings.State() })
		return s
	}
	// changes returns the keys that f changes.
	changes := func(f func()) []string {
		before := stored()
		f()
		after := stored()
		return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(append(before.Keys(), after.Keys()...)))),
			func(key string) bool { return reflect.DeepEqual(before.Values[key], after.Values[key]) })
	}
	expect := func(what string, f func(), want ...string) {
		t.Helper()
		if got := changes(f); !slices.Equal(got, want) {
			t.Errorf("%s has changed %v, want %v", what, got, want)
		}
	}
	recovered := func() map[string]Definition {
		s := stored()
		return DefinitionsIn(s.Keys(), func(key string, into any) bool {
			return s.Values[key] != nil && json.Unmarshal([]byte(s.Values[key].Value), into) == nil
		})
	}
	run := func() {
		r.must(r.update(ctx, "s", func(rec *record) error {
			err := rec.start(r.Clock.Wall())
			addItem(&rec.Runs[0], api.RunItem{Name: "v", State: api.RunOK})
			return err
		}))
	}

	expect("format 4", func() {
		for i := range maxSharedSchedules - 1 {
			r.must(nil, add(fmt.Sprint("s", i)))
		}
		r.must(nil, add("s"))
		run()
		run()
	}, SharedSetting)
	if err := add("more"); err == nil || api.AsError(err).Next != "clusteradm upgrade run" {
		t.Errorf("format 4 answers one schedule too many with %v", err)
	}
	released, definitions := r.record(), recovered()

	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: clusterformat.KeyedRecords})
	localnodetest.Must(t, h.Raft, settings.Activate{Format: clusterformat.KeyedRecords})
	r.must(r.update(ctx, "s0", func(*record) error { return nil }))
	s := stored()
	if s.Values[SharedSetting] != nil || s.Values["schedule.s"].Changed != s.Values["schedule.s9"].Changed {
		t.Errorf("the schedules have not moved in one entry: %v", s.Keys())
	}
	if !reflect.DeepEqual(r.record(), released) || len(definitions) != maxSharedSchedules || !reflect.DeepEqual(recovered(), definitions) {
		t.Errorf("the move has changed %+v to %+v, or %v to %v", released, r.record(), definitions, recovered())
	}
	expect("an addition", func() { r.must(nil, add("more")) }, "schedule.more")
	expect("a checkpoint", func() {
		r.must(r.update(ctx, "s", func(rec *record) error { rec.Progress = json.RawMessage("1"); return nil }))
	}, "schedule.s")
	expect("a third run", run, "schedule-items.s/1", "schedule-items.s/3", "schedule.s")
	expect("a removal", func() { r.must(r.remove(ctx, admin, "s")) }, "schedule-items.s/2", "schedule-items.s/3", "schedule.s")
	if all, err := readAll(h); len(all) != maxSharedSchedules || err != nil {
		t.Errorf("%d schedules are left: %v", len(all), err)
	}
}
