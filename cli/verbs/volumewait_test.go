package verbs

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// volumeTimeline returns a fake daemon that responds to each request for volume v1 with the next of
// the given volumes or errors, and then repeats the last one.
func volumeTimeline(t *testing.T, steps ...any) *fake {
	var calls atomic.Int32
	next := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		step := steps[min(int(calls.Add(1)), len(steps))-1]
		if e, failed := step.(*api.Error); failed {
			writeError(w, e)
			return
		}
		_ = json.NewEncoder(w).Encode(step)
	})
	return newFake(t, map[string]any{"GET /v1/volumes/v1": next, "GET /v1/volumes/id": next,
		"POST /v1/volumes/v1/verify": api.Done{}, "POST /v1/volumes/v1/replicas": api.Done{}})
}

// servedVolume returns a volume whose primary is n1, and whose second replica is the given one.
func servedVolume(second api.Replica, check *api.Scrub) api.Volume {
	v := api.Volume{Name: "v1", UUID: "id", Primary: "n1", ISR: []string{"n1"},
		Members: []api.Replica{{Node: "n1", State: "primary", Role: "serving"}, second}, Compared: check}
	if second.State == "in-sync" {
		v.ISR = append(v.ISR, second.Node)
	}
	return v
}

func TestWaitForResync(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	unserved := servedVolume(api.Replica{Node: "n2", State: "in-sync"}, nil)
	unserved.Members[0].Role = "recovering"
	steps := []any{
		servedVolume(api.Replica{Node: "n2", State: "new"}, nil),
		servedVolume(api.Replica{Node: "n2", State: "resyncing", Done: 1 << 30, Dirty: 3 << 30}, nil),
		api.Errorf(api.CodeNoQuorum, "", "there is no leader"),
		unserved,
		servedVolume(api.Replica{Node: "n2", State: "in-sync", Replaces: "n3"}, nil),
		servedVolume(api.Replica{Node: "n2", State: "in-sync"}, nil),
	}
	args := []string{"volume", "replica", "replace", "v1", "n3", "--wait"}

	f := volumeTimeline(t, steps...)
	if got := f.run(t, "", args...); got.code != 0 || strings.ContainsAny(got.out+got.err, "\r\x1b") {
		t.Errorf("without a terminal: %+v", got)
	}
	if n := len(f.requests()); n != 1+len(steps) {
		t.Errorf("the command returned after %d requests, want %d", n, 1+len(steps))
	}
	code, screen := volumeTimeline(t, steps...).onTerminal(t, nil, "", args...)
	if code != 0 || !strings.Contains(screen, "resync of v1 [#####---------------]  25% of 4 GiB") {
		t.Errorf("on a terminal: exit %d, screen %q", code, screen)
	}
}

func TestWaitForCheck(t *testing.T) {
	t.Parallel()
	inSync := api.Replica{Node: "n2", State: "in-sync"}
	running := servedVolume(inSync, &api.Scrub{State: "running", Began: now, Done: 1, Size: 2})
	for name, c := range map[string]struct {
		end  *api.Scrub
		exit int
	}{
		"identical":     {&api.Scrub{State: "done", Began: now}, 0},
		"repaired":      {&api.Scrub{State: "done", Began: now, Damaged: 4096}, 0},
		"differs":       {&api.Scrub{State: "done", Began: now, Damaged: 4096, Differ: 4096}, api.CodeConflict.Exit()},
		"stopped":       {&api.Scrub{State: "stopped", Began: now}, api.CodeConflict.Exit()},
		"primary moved": {nil, api.CodeConflict.Exit()},
		"older result":  {&api.Scrub{State: "done", Began: now.Add(-time.Hour)}, api.CodeConflict.Exit()},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, args := range []string{"volume verify v1 --wait", "volume wait v1"} {
				f := volumeTimeline(t, running, running, servedVolume(inSync, c.end))
				if got := f.run(t, "", strings.Fields(args)...); got.code != c.exit {
					t.Errorf("%s: %+v, want exit %d", args, got, c.exit)
				}
			}
		})
	}
}

func TestWaitRefusals(t *testing.T) {
	t.Parallel()
	f := volumeTimeline(t, servedVolume(api.Replica{Node: "n2", State: "stale"}, nil))
	if got := f.run(t, "", "volume", "verify", "v1", "--stop", "--wait"); got.code != 2 || len(f.requests()) > 0 {
		t.Errorf("--stop with --wait: %+v", got)
	}
	if got := f.run(t, "", "volume", "wait", "v1", "--timeout", "300ms"); got.code != api.CodeTimeout.Exit() {
		t.Errorf("a replica that stays out of sync: %+v", got)
	}
}

// A scrub and a replica comparison are independent of each other, so either can end first.
func TestWaitForOverlappingChecks(t *testing.T) {
	t.Parallel()
	both := func(scrub, comparison string, comparisonBegan time.Duration) api.Volume {
		v := servedVolume(api.Replica{Node: "n2", State: "in-sync"}, &api.Scrub{State: comparison, Began: now.Add(comparisonBegan)})
		v.Checksums = &api.Checksums{Scrub: &api.Scrub{State: scrub, Began: now}}
		return v
	}
	failed := api.CodeConflict.Exit()
	for name, c := range map[string]struct {
		args         string
		before, then api.Volume
		exit         int
	}{
		"earlier scrub":      {"volume wait v1", both("running", "done", time.Hour), both("failed", "done", time.Hour), failed},
		"earlier comparison": {"volume wait v1", both("done", "running", -time.Hour), both("done", "failed", -time.Hour), failed},
		"both succeed":       {"volume wait v1", both("running", "running", time.Hour), both("done", "done", time.Hour), 0},
		"later scrub": {"volume verify v1 --wait", servedVolume(api.Replica{Node: "n2", State: "in-sync"},
			&api.Scrub{State: "running", Began: now.Add(-time.Hour)}), both("running", "done", -time.Hour), 0},
	} {
		if got := volumeTimeline(t, c.before, c.before, c.then).run(t, "", strings.Fields(c.args)...); got.code != c.exit {
			t.Errorf("%s: %+v, want exit %d", name, got, c.exit)
		}
	}
}

func TestVerifyFromWaitsForSnapshots(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	done := &api.Scrub{State: "done", Began: now}
	conflict := api.CodeConflict.Exit()
	for _, c := range []struct {
		flags, before, after string
		check                api.SnapshotCheck
		differ               bool
		exit                 int
	}{
		{"--from n1", "in-sync", "in-sync", api.SnapshotCheckDone, true, conflict},
		{"--from n1", "in-sync", "in-sync", api.SnapshotCheckDone, false, 0},
		{"--from n1", "in-sync", "in-sync", api.SnapshotCheckIncomplete, false, conflict},
		{"--from n1", "in-sync", "in-sync", "", false, conflict}, // its worker has restarted
		{"--from n1", "in-sync", "stale", api.SnapshotCheckRunning, false, conflict},
		{"--from n1", "new", "new", "", true, 0},
		{"--from n2", "in-sync", "in-sync", api.SnapshotCheckDone, true, 0},
		{"", "in-sync", "in-sync", api.SnapshotCheckDone, true, 0},
	} {
		checking := servedVolume(api.Replica{Node: "n2", Role: "standby", State: c.before, SnapshotCheck: api.SnapshotCheckRunning}, done)
		end := servedVolume(api.Replica{Node: "n2", Role: "standby", State: c.after, SnapshotCheck: c.check, SnapshotsDiffer: c.differ}, done)
		unreported := servedVolume(api.Replica{Node: "n2", State: c.before}, done) // after an election
		unreported.Snapshots, end.Snapshots = &api.SnapshotUsage{}, &api.SnapshotUsage{}
		f := volumeTimeline(t, checking, checking, checking, checking, unreported, end)
		if got := f.run(t, "", strings.Fields("volume verify v1 --wait "+c.flags)...); got.code != c.exit {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
