package history

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

var noon = time.Date(2027, 1, 12, 12, 0, 0, 0, time.UTC)

func TestEachChangeOfPrimaryIsFoundOnce(t *testing.T) {
	state, former := twoNodes().storage, map[string]string{}
	find := func(primary, stateOfB string) []api.HistoryFailover {
		state.Volumes["b"].Config.Primary = primary
		return findFailovers(former, "n1", state, []ipc.VolumeReport{
			{UUID: "a", State: "serving", Replica: &replica.State{LastFailover: time.Hour}},
			{UUID: "b", State: stateOfB, Replica: &replica.State{LastFailover: time.Second}},
			{UUID: "deleted", State: "serving"},
		}, noon)
	}
	want := []api.HistoryFailover{{Time: noon, Volume: "b", UUID: "b", From: "n2", To: "n1", Pause: time.Second}}
	for i, step := range []struct {
		primary, state string
		want           []api.HistoryFailover
	}{
		{"n2", "standby", nil}, {"n1", "opening", nil}, {"n1", "serving", want}, {"n1", "serving", nil},
		{"n1", "opening", nil}, {"n1", "serving", nil}, // the worker restarts
		{"n2", "serving", nil}, {"n2", "standby", nil}, {"n1", "serving", want},
	} {
		if diff := cmp.Diff(step.want, find(step.primary, step.state)); diff != "" {
			t.Errorf("step %d:\n%s", i, diff)
		}
	}
}

func TestFailoverLogIsBoundedAndSurvivesARestart(t *testing.T) {
	var log failoverLog
	entries := []api.HistoryFailover{{Time: noon.Add(-31 * 24 * time.Hour), UUID: "expired"}}
	log.add(noon, entries...)
	if got := log.since(time.Time{}); len(got) != 0 {
		t.Fatalf("the log keeps %+v", got)
	}
	for i := range keepFailovers + 10 {
		entries = append(entries, api.HistoryFailover{Time: noon.Add(-time.Duration(i) * time.Second), UUID: "b", Volume: "old",
			Pause: time.Duration(i)})
	}
	log.add(noon, append(entries, entries[:9]...)...)
	log.add(noon, entries[:9]...)
	dir := t.TempDir()
	if err := log.save(dir, "c"); err != nil {
		t.Fatal(err)
	}
	var same, foreign failoverLog
	if err := foreign.load(dir, "another cluster"); err != nil || len(foreign.entries) != 0 {
		t.Errorf("another cluster has loaded %d failovers: %v", len(foreign.entries), err)
	}
	if err := same.load(dir, "c"); err != nil {
		t.Fatal(err)
	}
	if got := same.since(noon.Add(-4 * time.Second)); len(got) != 5 {
		t.Errorf("got %d failovers in the last 5 seconds", len(got))
	}
	var h api.History
	setFailovers(&h, same.since(time.Time{}), twoNodes().storage)
	if h.FailoverCount != keepFailovers || len(h.Failovers) != maxFailovers || !h.Failovers[0].Time.Equal(noon) ||
		h.Failovers[0].Volume != "b" || h.LongestFailover.Pause != keepFailovers-1 {
		t.Errorf("got %d of %d failovers; the first is %+v, and the longest is %+v", len(h.Failovers), h.FailoverCount,
			h.Failovers[0], h.LongestFailover)
	}
}

func TestPauseIncludesTheDetectionOfAFailure(t *testing.T) {
	state := twoNodes().storage
	got := findFailovers(map[string]string{"a": "n2"}, "n1", state, []ipc.VolumeReport{
		{UUID: "a", State: "serving", Replica: &replica.State{LastFailover: time.Millisecond, LastOutage: time.Minute}}}, noon)
	if len(got) != 1 || got[0].Pause != time.Minute || !got[0].Failure {
		t.Errorf("got %+v, want a failure with a pause of one minute", got)
	}
}
