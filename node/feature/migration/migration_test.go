package migration

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

func TestJudge(t *testing.T) {
	waits, old := response{Report: Report{Format: 2, Required: 2}}, response{Report: Report{Format: 3}, old: true}
	for name, c := range map[string]struct {
		stopped   []string
		responses map[string]response
		want      verdict
	}{
		"all run this version": {nil, map[string]response{"n2": waits, "n3": waits}, verdict{required: 5}},
		"one is absent":        {nil, map[string]response{"n2": waits}, verdict{absent: []string{"n3"}, required: 5}},
		"one is old":           {nil, map[string]response{"n2": waits, "n3": old}, verdict{running: []string{"n3"}, required: 5}},
		"named here":           {[]string{"n3"}, map[string]response{"n2": waits}, verdict{required: 5}},
		"named, and started":   {[]string{"n3"}, map[string]response{"n2": waits, "n3": old}, verdict{required: 5}},
		"named, and quorate": {[]string{"n2", "n3"}, map[string]response{"n2": old, "n3": {old: true, quorate: true}},
			verdict{running: []string{"n3"}, required: 5}},
		"another is named": {[]string{"n2"}, nil, verdict{absent: []string{"n3"}, required: 5}},
		"named on a peer": {nil, map[string]response{"n2": {Report: Report{Format: 2, Stopped: []string{"n3"}}}},
			verdict{required: 5}},
		"a peer is migrated": {nil, map[string]response{"n2": {Report: Report{Format: 4, Required: 5}}, "n3": old},
			verdict{required: 5}},
		"the previous release has activated format 4": {nil, map[string]response{"n2": {Report: Report{Format: 4}, old: true}},
			verdict{}},
	} {
		if got := judge([]localnode.Peer{{Name: "n2"}, {Name: "n3"}}, c.stopped, c.responses); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestLaterHistory(t *testing.T) {
	responses := map[string]response{"n2": {Report: Report{Life: 3}}, "n3": {Report: Report{Life: 2}},
		"n4": {Report: Report{Life: 9}, newKeys: true}}
	if got := laterHistory(1, responses); got == nil || got.Node != "n2" || got.Life != 3 {
		t.Errorf("the later history is %+v", got)
	}
	if got := laterHistory(3, responses); got != nil {
		t.Errorf("the current history is superseded by %+v", got)
	}
}

func TestNamesEndWhenAnotherVersionHasRun(t *testing.T) {
	dir := t.TempDir()
	if err := SaveStopped(dir, []string{"n3"}, 7); err != nil {
		t.Fatal(err)
	}
	for last, want := range map[uint64][]string{6: {"n3"}, 7: {"n3"}, 8: nil} {
		if got, err := loadStopped(dir, last); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("after process %d: got %v, %v; want %v", last, got, err, want)
		}
	}
}

// A power cut can leave any combination of these directories.
func TestCopyAfterAnInterruption(t *testing.T) {
	leftovers := []string{CopyDir, CopyDir + ".partial", CopyDir + ".earlier"}
	for present := range 1 << len(leftovers) {
		dir := t.TempDir()
		write := func(path, text string) {
			path = filepath.Join(dir, path)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("raft/snapshots/1/state.bin", "current")
		for i, name := range leftovers {
			if present&(1<<i) != 0 {
				write(name+"/raft/snapshots/1/state.bin", "torn")
				write(name+"/raft/snapshots/0/state.bin", "outdated")
			}
		}
		if err := keepCopy(dir); err != nil {
			t.Fatal(err)
		}
		want := filepath.Join(dir, CopyDir, "raft/snapshots/1/state.bin")
		files, _ := filepath.Glob(filepath.Join(dir, CopyDir+"*", "raft/snapshots/*/*"))
		if b, err := os.ReadFile(want); string(b) != "current" || len(files) != 1 {
			t.Errorf("leftovers %03b: the copies are %v, with %q, %v", present, files, b, err)
		}
	}
}

func TestStepsDependOnTheRelease(t *testing.T) {
	nodes := []members.Record{{Roles: members.Roles{Witness: true}}}
	services := []*service.Service{{Spec: service.Spec{Name: "db", Resources: []service.Resource{{Type: "mysql", Name: "db"}}}}}
	for from, want := range map[uint32][]string{
		1: {"keys", "passwords", "series/db", "upgrade"},
		2: {"passwords", "save", "series/db", "upgrade"},
		3: {"series/db", "upgrade"},
	} {
		var got []string
		for _, p := range stepsAfter(from, nodes, services) {
			got = append(got, p.Name)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("from format %d: got %v, want %v", from, got, want)
		}
	}
}
