package history

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

var noon = time.Date(2027, 1, 12, 12, 0, 0, 0, time.UTC)

func TestEachReportedFailoverIsAddedOnce(t *testing.T) {
	state := twoNodes().storage
	failover := ipc.Failover{UnixMilli: noon.UnixMilli(), From: "n2", Pause: time.Second, Failure: true, AtLeast: true}
	// This node no longer serves b, because its term was shorter than the interval between two reports.
	reports := []ipc.VolumeReport{{UUID: "a", State: "serving"}, {UUID: "b", State: "standby", Failover: failover},
		{UUID: "deleted", State: "serving", Failover: failover}}
	var log failoverLog
	log.add(noon, reportedFailovers("n1", state, reports)...)
	log.unsaved = false
	log.add(noon.Add(time.Second), reportedFailovers("n1", state, reports)...)
	want := []api.HistoryFailover{{Time: noon, Volume: "b", UUID: "b", From: "n2", To: "n1", Pause: time.Second,
		Failure: true, AtLeast: true}}
	if diff := cmp.Diff(want, log.since(time.Time{})); diff != "" || log.unsaved {
		t.Errorf("the log must be saved again: %v\n%s", log.unsaved, diff)
	}
	var later failoverLog
	if later.add(noon.Add(2*keepFailoversFor), reportedFailovers("n1", state, reports)...); later.unsaved {
		t.Error("an expired failover has changed the log")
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
