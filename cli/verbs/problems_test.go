package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestStatusMergesProblemsWithoutCodes checks that status merges the single-replica volumes into
// one problem, so that the volume that is down stands out among a thousand. Scripts get each
// problem separately.
func TestStatusMergesProblemsWithoutCodes(t *testing.T) {
	t.Parallel()
	st := sampleStatus
	st.Problems, st.Volumes, st.LUNs = nil, nil, nil
	add := func(health api.Health, name, state, cause, action, command string) {
		st.Problems = append(st.Problems, api.Problem{Severity: health, What: "volume " + name +
			" (iqn.2026-11.example:d/1) is " + state, Cause: cause, Action: action, Command: command})
		st.Volumes = append(st.Volumes, api.Volume{Name: name, Health: health})
	}
	for i := range 1000 {
		if i == 500 {
			add(api.HealthFaulted, "db", "down", "its only copy is on n3, which is lost",
				"bring n3 back: nothing else has the data", "")
		}
		add(api.HealthDegraded, fmt.Sprintf("v%d", i), "degraded", "not redundant: one copy",
			"keep a backup: the loss of n1 is the loss of the data", "")
	}
	for _, name := range []string{"a", "b"} {
		add(api.HealthDegraded, name, "degraded", "not redundant now: n2 is out of sync",
			"wait: copies come up to date by themselves", "clusteradm volume status "+name)
	}

	f := newFake(t, map[string]any{"GET /v1/status": st})
	got := f.run(t, "", "status")
	for _, want := range []string{
		"status: 1000 volumes are degraded: v0, v1, v2 and 997 more\n",
		"status: volume db (iqn.2026-11.example:d/1) is down\n",
		"status: 2 volumes are degraded: a, b\n",
		"clusteradm volume status a\n",
		"  db ", // before the others in the table
		"983 more: clusteradm volume list\n",
		"errors: 3 known problems (1 faulted, 2 degraded)\n",
	} {
		if !strings.Contains(got.out, want) {
			t.Errorf("status lacks %q:\n%s", want, got.out)
		}
	}
	if n := strings.Count(got.out, "\n"); n > 70 {
		t.Errorf("%d lines", n)
	}
	if n := strings.Count(f.run(t, "", "status", "-o", "json").out, `"cause": "not redundant: one copy"`); n != 1000 {
		t.Errorf("-o json has %d of 1,000 problems", n)
	}
	if n := strings.Count(f.run(t, "", "status", "-o", "wide").out, "\n"); n < 1000 {
		t.Errorf("-o wide has %d lines", n)
	}
}

// TestVolumesNamedLikeWords covers volume names that also occur as ordinary words in the advice.
func TestVolumesNamedLikeWords(t *testing.T) {
	t.Parallel()
	var ps []api.Problem
	for _, name := range []string{"a", "b", "one", "n1"} {
		ps = append(ps, api.Problem{What: "volume " + name + " is degraded", Cause: "not redundant: one copy",
			Action: "keep a backup: the loss of n1 is the loss of the data"})
	}
	if got := mergeProblems(ps); len(got) != 1 || got[0].What != "4 volumes are degraded: a, b, one and 1 more" ||
		got[0].Action != ps[0].Action {
		t.Errorf("%+v", got)
	}
}

// TestStatusMergesProblemsByCode checks that merging depends on the code and the object, whatever
// the wording is, and that it hides neither a different cause nor a node.
func TestStatusMergesProblemsByCode(t *testing.T) {
	t.Parallel()
	st := sampleStatus
	st.Problems = nil
	add := func(code api.ProblemCode, kind, name, what, cause string) {
		st.Problems = append(st.Problems, api.Problem{Severity: api.HealthDegraded, Code: code, Kind: kind, Name: name,
			What: what, Cause: cause, Action: "check it", Command: "clusteradm " + kind + " show " + name})
	}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		add("first", "volume", name, "no redundancy for "+name, "n2 is down")
	}
	add("second", "volume", "f", "no redundancy for f", "n2 is down")
	add("first", "volume", "g", "no redundancy for g", "n3 is down")
	for _, name := range []string{"n2", "n3"} {
		add("third", "node", name, "node "+name+" is lost", "")
	}
	add("fourth", "service", "web", "service web failed twice", "")
	add("fourth", "service", "mail", "service mail failed twice", "")
	add("fourth", "service", "db", "service db failed 9 times", "")
	st.Advice = []api.Problem{{Code: "fifth", Kind: "cluster", What: "there is no backup"}}

	got := newFake(t, map[string]any{"GET /v1/status": st}).run(t, "", "status").out
	for _, want := range []string{
		"status: no redundancy for a; 4 other volumes have the same problem: b, c, d and 1 more [first]\n",
		"action: check it (the command is for a; repeat it for each of the others)\n",
		"status: no redundancy for f [second]\n",
		"status: no redundancy for g [first]\n",
		"status: node n2 is lost [third]\n",
		"status: node n3 is lost [third]\n",
		"status: service web failed twice; 1 other service has the same problem: mail [fourth]\n",
		"status: service db failed 9 times [fourth]\n",
		"advice: there is no backup [fifth]\n",
		"errors: 7 known problems",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("status is missing %q:\n%s", want, got)
		}
	}
}
