package fencing

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/fence/plan"
)

func TestAMethodNeedsOneExecutorForAllOfItsDevices(t *testing.T) {
	t.Parallel()
	all := []plan.Candidate{{Node: "n1"}, {Node: "n2"}, {Node: "n3", Leader: true}}
	for name, c := range map[string]struct {
		from       [2][]string
		candidates []plan.Candidate
		executors  []string
		unusable   bool
	}{
		"no restriction":     {candidates: all, executors: []string{"n3", "n2"}},
		"a common executor":  {from: [2][]string{{"n2", "n3"}, {"n2"}}, candidates: all, executors: []string{"n2"}},
		"separate executors": {from: [2][]string{{"n2"}, {"n3"}}, candidates: all, unusable: true},
		"only the victim":    {from: [2][]string{{"n1"}}, candidates: all, unusable: true},
		"a single node":      {candidates: all[:1]},
	} {
		queries := map[string][]plannedQuery{}
		a, b := plan.Step{Device: "a", Executors: c.from[0]}, plan.Step{Device: "b", Executors: c.from[1]}
		addQueries(queries, "n1", plan.Planned{Name: "power", Steps: []plan.Step{a, b, a, b}}, c.candidates)
		if q := queries["a"]; len(q) != 1 || q[0].unusable != c.unusable || !slices.Equal(q[0].executors, c.executors) {
			t.Errorf("%s: the queries are %+v", name, q)
		}
	}
}
