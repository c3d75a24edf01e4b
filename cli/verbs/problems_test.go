package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestStatusTellsACommonCauseOnce checks that status merges the single-replica volumes into one
// problem, so that the volume that is down stands out among a thousand. Scripts get each problem
// separately.
func TestStatusTellsACommonCauseOnce(t *testing.T) {
	t.Parallel()
	st := sampleStatus
	st.Problems, st.Volumes, st.LUNs = nil, nil, nil
	add := func(health api.Health, name, state, cause, action, command string) {
		st.Problems = append(st.Problems, api.Problem{Severity: health, What: "volume " + name + " (iqn.2026-11.example:d/1) is " + state, Cause: cause, Action: action, Command: command})
		st.Volumes = append(st.Volumes, api.Volume{Name: name, Health: health})
	}
	for i := range 1000 {
		if i == 500 {
			add(api.HealthFaulted, "db", "down", "its only copy is on n3, which is lost", "bring n3 back: nothing else has the data", "")
		}
		add(api.HealthDegraded, fmt.Sprintf("v%d", i), "degraded", "not redundant: one copy", "keep a backup: the loss of n1 is the loss of the data", "")
	}
	for _, name := range []string{"a", "b"} {
		add(api.HealthDegraded, name, "degraded", "not redundant now: n2 is out of sync", "wait: copies come up to date by themselves", "clusteradm volume status "+name)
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
	if got := common(ps); len(got) != 1 || got[0].What != "4 volumes are degraded: a, b, one and 1 more" || got[0].Action != ps[0].Action {
		t.Errorf("%+v", got)
	}
}
