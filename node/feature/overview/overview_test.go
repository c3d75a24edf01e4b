package overview

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// largeCluster returns a view with 500 degraded volumes, 5,000 LUNs and 5,000 sessions.
func largeCluster() status.View {
	p := status.View{Node: "n1",
		Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Index: 1, Status: members.Member}}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{}, Targets: map[string]*storage.Target{}}}
	renewal := lease.Renewal{Node: "n1"}
	for i := range 500 {
		id, iqn := fmt.Sprint("u", i), fmt.Sprint("iqn.2026-11.example:target", i)
		p.Storage.Volumes[id] = &storage.Volume{Name: fmt.Sprint("v", i), State: storage.Ready,
			Config: replica.Config{UUID: id, Size: 1 << 30, Primary: "n1", ISR: []string{"n1"}}}
		target := &storage.Target{IQN: iqn, TID: i + 1, LUNs: map[int]*storage.LUN{}}
		for n := range 10 {
			target.LUNs[n] = &storage.LUN{Target: iqn, Number: n, Volume: fmt.Sprint("u", (i+n)%500)}
			renewal.Sessions = append(renewal.Sessions, api.Session{Target: iqn, Initiator: fmt.Sprint("host", n)})
		}
		p.Storage.Targets[iqn] = target
		renewal.Volumes = append(renewal.Volumes, ipc.VolumeReport{UUID: id, State: "serving"})
	}
	table := lease.NewTable(detect.Config{TTL: time.Second}, env.Real{})
	table.RecordRenewal(renewal, 1, nil)
	p.Leases = table.Leases()
	l := p.Leases["n1"]
	l.Left = time.Second
	p.Leases["n1"] = l
	return p
}

func TestSummaryOfALargeCluster(t *testing.T) {
	p := largeCluster()
	// JSON needs six bytes for each of these characters.
	long := strings.Repeat("<", 5000)
	last := api.Problem{Severity: api.HealthFaulted, Code: "service.failed", What: long, Command: long}
	s := status.Of(p, func(status.View) []api.Problem { return []api.Problem{last} })
	got, err := summarize(&s, p, []feature.Feature{{Summarize: func(_ status.View, s *api.Summary) { s.Services.Add("failed") }}})
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	if httpapi.WriteJSON(w, http.StatusOK, got); w.Body.Len() >= 10_000 || w.Body.Len() < 8000 {
		t.Errorf("the summary has %d bytes", w.Body.Len())
	}
	if got.Volumes.ByState["degraded"] != 500 || got.LUNs.Total != 5000 || got.Targets != 500 || *got.Sessions != 5000 ||
		got.Unreplicated != 500 || got.LastReplica != 0 ||
		*got.Initiators != 10 || got.Provisioned != 500<<30 || got.ProblemCount.Total != len(s.Problems) || got.Services.Total != 1 {
		t.Errorf("wrong numbers: %s", w.Body)
	}
	if x := got.Problems[len(got.Problems)-1]; x.Code != last.Code || x.Command != "" || got.Problems[0].Code != s.Problems[0].Code {
		t.Errorf("the first problem is %s, and the last is %s with the command %.20q", got.Problems[0].Code, x.Code, x.Command)
	}

	p.Stale, p.Leases = true, nil
	if got, err = summarize(&s, p, nil); err != nil || !got.Stale || got.Health != api.HealthNoQuorum {
		t.Errorf("leadership is lost after the status was computed: health %s, stale %v, %v", got.Health, got.Stale, err)
	}
	s = status.Of(p)
	if got, err = summarize(&s, p, nil); err != nil || !got.Stale || got.Sessions != nil || got.Volumes.Total != 500 {
		t.Errorf("without quorum: %+v, %v", got, err)
	}
}

func TestTasks(t *testing.T) {
	began := time.Now().Add(-100 * time.Second)
	volumes := []api.Volume{
		{Name: "idle", ISR: []string{"n1"}, Members: []api.Replica{{Node: "n1"}}},
		{Name: "db", Size: 1, Want: 2, Handover: "n2", Primary: "n1", ISR: []string{"n1"},
			Members:   []api.Replica{{Node: "n1"}, {Node: "n2", State: "resyncing", Done: 30, Dirty: 70}, {Node: "n3", State: "stale"}},
			Compared:  &api.Scrub{State: "failed", Error: "read error"},
			Checksums: &api.Checksums{Scrub: &api.Scrub{State: "running", Began: began, Done: 1 << 30, Size: 3 << 30}}},
	}
	features := []feature.Feature{{Tasks: func(status.View) []api.Task { return []api.Task{{ID: "rebalance", State: api.TaskDone}} }}}
	list := func(p status.View) (states []string, byID map[string]api.Task) {
		byID = map[string]api.Task{}
		for _, task := range tasksOf(p, volumes, features) {
			states, byID[task.ID] = append(states, task.ID+" "+string(task.State)), task
		}
		return states, byID
	}
	states, tasks := list(status.View{})
	if want := []string{"resize/db running", "resync/db/n2 running", "scrub/db running", "handover/db waiting",
		"resync/db/n3 waiting", "rebalance done", "verify/db failed"}; !slices.Equal(states, want) {
		t.Errorf("got %q, want %q", states, want)
	}
	if x := tasks["resync/db/n2"]; x.Done != 30 || x.Size != 100 || x.Node != "n2" || x.Name != "db" {
		t.Errorf("the resync is %+v", x)
	}
	if x := tasks["scrub/db"]; x.Stop != "clusteradm volume scrub db --stop" || x.ETA < 200*time.Second {
		t.Errorf("the scrub is %+v", x)
	}
	var thin status.View
	thin.Leases = map[string]lease.Seen{"n1": {Volumes: []ipc.VolumeReport{{Allocated: 1 << 30}}}}
	if _, tasks = list(thin); tasks["scrub/db"].ETA != 0 {
		t.Errorf("the scrub of a thin volume has an estimate: %+v", tasks["scrub/db"])
	}
	_, tasks = list(status.View{Stale: true})
	for task := range maps.Values(tasks) {
		if task.State != api.TaskUnknown && !task.State.Finished() {
			t.Errorf("without quorum, %s is %s", task.ID, task.State)
		}
	}
}

// The last report of a primary that has lost power still shows its work as running.
func TestTasksOfALostPrimaryWait(t *testing.T) {
	running := &api.Scrub{State: "running", Began: time.Now().Add(-time.Minute), Done: 1 << 30, Size: 2 << 30}
	volumes := []api.Volume{{Name: "db", Health: api.HealthFaulted, Cause: "n1 is not responding", Primary: "n1",
		ISR: []string{"n1"}, Members: []api.Replica{{Node: "n1"}, {Node: "n2", State: "resyncing", Rate: 5, ETA: time.Second}},
		Compared: running, Checksums: &api.Checksums{Scrub: running}}}
	tasks := tasksOf(status.View{}, volumes, nil)
	for _, x := range tasks {
		if x.State != api.TaskWaiting || x.Why != volumes[0].Cause || x.ETA != 0 || x.Rate != 0 {
			t.Errorf("got %+v, want a waiting task without an estimate", x)
		}
	}
	if len(tasks) != 3 {
		t.Errorf("got %d tasks, want 3", len(tasks))
	}
}

// BenchmarkReads measures the requests of a page with 500 volumes and 5,000 LUNs, next to status.
func BenchmarkReads(b *testing.B) {
	p := largeCluster()
	luns := func() (any, error) { return httpapi.List("LUNList", api.Status{}, status.LUNs(p)), nil }
	volumes := func() (any, error) { return httpapi.List("VolumeList", api.Status{}, status.Volumes(p)), nil }
	for _, c := range []struct {
		target string
		read   func() (any, error)
	}{
		{"status", func() (any, error) { return status.Of(p), nil }},
		{"summary", func() (any, error) { s := status.Of(p); return summarize(&s, p, nil) }},
		{"tasks", func() (any, error) { return tasksOf(p, status.Volumes(p), nil), nil }},
		{"volumes", volumes}, {"volumes?sort=-size&limit=50", volumes},
		{"luns", luns}, {"luns?q=v12&limit=50", luns}, {"luns?sort=volume&limit=50&fields=volume,state", luns},
	} {
		b.Run(c.target, func(b *testing.B) {
			var w *httptest.ResponseRecorder
			for b.Loop() {
				w = httptest.NewRecorder()
				httpapi.Handler(func(*http.Request) (any, error) { return c.read() }).
					ServeHTTP(w, httptest.NewRequest("GET", "/v1/"+c.target, nil))
			}
			if w.Code != http.StatusOK || !json.Valid(w.Body.Bytes()) {
				b.Fatalf("status %d: %s", w.Code, w.Body)
			}
			b.ReportMetric(float64(w.Body.Len()), "B/response")
		})
	}
}
