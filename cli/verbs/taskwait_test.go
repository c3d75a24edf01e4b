package verbs

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// inTurn responds to each request with the next of the given documents or errors, and repeats the last one.
func inTurn(steps ...any) http.HandlerFunc {
	var calls atomic.Int32
	return func(w http.ResponseWriter, _ *http.Request) {
		step := steps[min(int(calls.Add(1)), len(steps))-1]
		if e, failed := step.(*api.Error); failed {
			writeError(w, e)
			return
		}
		_ = json.NewEncoder(w).Encode(step)
	}
}

// A task that disappears has succeeded only if its object has reached the goal.
func TestTaskWait(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const failed = 4
	gone, election := api.Errorf(api.CodeNotFound, "", "not found"), api.Errorf(api.CodeNoQuorum, "", "no leader")
	volume := func(change func(*api.Volume)) api.Volume {
		v := servedVolume(api.Replica{Node: "n2", State: "in-sync"}, nil)
		v.State, v.Size = "ready", 1
		change(&v)
		return v
	}
	healthy := volume(func(*api.Volume) {})
	growing := volume(func(v *api.Volume) { v.Want = 2 })
	mounted := func(state api.MountState) api.ManagedFilesystem {
		return api.ManagedFilesystem{State: api.FilesystemReady, Hosts: []api.FilesystemHost{{Node: "n2", State: state}}}
	}
	for name, c := range map[string]struct {
		id      string
		then    any   // the task after an election
		objects []any // its volume or filesystem
		exit    int
	}{
		"resync":             {"resync/v1/n2", gone, []any{healthy}, 0},
		"removed replica":    {"resync/v1/n2", gone, []any{volume(func(v *api.Volume) { v.Members, v.ISR = v.Members[:1], v.ISR[:1] })}, failed},
		"deleted clone":      {"clone/v1/n2", gone, []any{healthy, gone}, failed},
		"resize":             {"resize/v1", gone, []any{growing, volume(func(v *api.Volume) { v.Size = 2 })}, 0},
		"canceled resize":    {"resize/v1", gone, []any{growing, healthy}, failed},
		"abandoned handover": {"handover/v1", gone, []any{healthy}, failed},
		"import":             {"import/v1", gone, []any{healthy}, 0},
		"aborted import":     {"import/v1", gone, []any{healthy, volume(func(v *api.Volume) { v.State = "removing" })}, failed},
		"lost scrub":         {"scrub/v1", gone, []any{healthy}, failed},
		"mount":              {"filesystem/v1/mount/n2", gone, []any{mounted(api.MountMounted)}, 0},
		"host down":          {"filesystem/v1/mount/n2", gone, []any{mounted(api.MountHostDown)}, failed},
		"removed filesystem": {"filesystem/v1/remove", gone, []any{gone}, 0},
		"failed creation":    {"filesystem/v1/create", gone, []any{gone}, failed},
		"undrained node":     {"evacuation/v1", gone, nil, failed},
		"backup":             {"backup/1", api.Task{State: api.TaskDone}, nil, 0},
		"failed backup":      {"backup/1", api.Task{State: api.TaskFailed}, nil, failed},
		"forgotten backup":   {"backup/1", gone, nil, failed},
		"stopped rebalance":  {"rebalance", api.Task{State: api.TaskStopped}, nil, failed},
		"revoked user":       {"rebalance", api.Errorf(api.CodeDenied, "", "revoked"), nil, 7},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			kind, _, _ := strings.Cut(c.id, "/")
			task := api.Task{ID: c.id, Kind: api.TaskKind(kind), State: api.TaskRunning, Name: "v1", Node: "n2"}
			if task.Kind == api.TaskFilesystem && !strings.HasSuffix(c.id, "/n2") {
				task.Node = ""
			}
			object := inTurn(c.objects...)
			f := newFake(t, map[string]any{"GET " + taskPath(c.id): inTurn(task, election, c.then),
				"GET /v1/volumes/v1": object, "GET /v1/volumes/id": object, "GET " + fsPath("v1"): object})
			if got := f.run(t, "", "task", "wait", c.id, "--timeout", "1m"); got.code != c.exit {
				t.Errorf("%+v, want exit %d", got, c.exit)
			}
		})
	}
}

func TestTaskWaitFollowsARename(t *testing.T) {
	t.Parallel()
	before := servedVolume(api.Replica{Node: "n2", State: "in-sync"}, nil)
	after := before
	after.Name = "v2"
	task := api.Task{ID: "snapshot-copy/v1/n2", Kind: api.TaskSnapshotCopy, State: api.TaskRunning, Name: "v1", Node: "n2"}
	f := newFake(t, map[string]any{"GET " + taskPath(task.ID): inTurn(task, api.Errorf(api.CodeNotFound, "", "not found")),
		"GET " + taskPath("snapshot-copy/v2/n2"): api.Task{State: api.TaskFailed},
		"GET " + api.PathSnapshots:               api.List[api.Snapshot]{},
		"GET /v1/volumes/v1":                     before, "GET /v1/volumes/id": after})
	if got := f.run(t, "", "task", "wait", task.ID); got.code != api.CodeConflict.Exit() {
		t.Errorf("%+v", got)
	}
}

func TestSnapshotCopySucceedsOnlyIfTheSnapshotsArrive(t *testing.T) {
	t.Parallel()
	list := func(state api.SnapshotState, nodes ...string) api.List[api.Snapshot] {
		return api.List[api.Snapshot]{Items: []api.Snapshot{{ID: "1", Name: "s1", State: state, Nodes: nodes}}}
	}
	for name, then := range map[string]api.List[api.Snapshot]{
		"copied": list(api.SnapshotReady, "n1", "n2"), "lost": list(api.SnapshotLost), "removed": {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := servedVolume(api.Replica{Node: "n2", State: "in-sync"}, nil)
			task := api.Task{ID: "snapshot-copy/v1/n2", Kind: api.TaskSnapshotCopy, State: api.TaskRunning, Name: "v1", Node: "n2"}
			f := newFake(t, map[string]any{"GET " + taskPath(task.ID): inTurn(task, api.Errorf(api.CodeNotFound, "", "not found")),
				"GET " + api.PathSnapshots: inTurn(list(api.SnapshotReady, "n1"), then),
				"GET /v1/volumes/v1":       v, "GET /v1/volumes/id": v})
			got := f.run(t, "", "task", "wait", task.ID, "--timeout", "1m")
			if name == "copied" && got.code != 0 || name != "copied" && got.code != api.CodeConflict.Exit() {
				t.Errorf("%+v", got)
			}
		})
	}
}

func TestHelpAndManualNameEveryKindOfTask(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../../docs/manual/queries.md")
	if err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob("../../api/*.go")
	for _, file := range files {
		source, _ := os.ReadFile(file)
		for _, match := range regexp.MustCompile(`TaskKind = "(.+?)"`).FindAllSubmatch(source, -1) {
			if kind := string(match[1]); !strings.Contains(taskKindsHelp, "\n  "+kind+" ") ||
				!strings.Contains(string(manual), "`"+kind+"`") {
				t.Errorf("the help or the manual does not name the kind %s", kind)
			}
		}
	}
}
