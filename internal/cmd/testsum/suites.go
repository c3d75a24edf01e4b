package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testplan"
)

// loadSuites returns the stages that run the suites whose names match the pattern, up to the given tier.
// In the system tier, it also returns the check for the tests that the run does not select.
func loadSuites(tier, pattern string, goTest []string) (
	stages []stage, checkNotSelected func(pkg, test, reason string) error, err error,
) {
	if !slices.Contains(testplan.Tiers, tier) || len(goTest) < 2 {
		return nil, nil, errors.New("-tier needs unit, integration or system, and one command; run: make test-system")
	}
	selected, err := regexp.Compile(pattern)
	if err != nil {
		return nil, nil, fmt.Errorf("invalid SUITES: %w", err)
	}
	root, err := os.Getwd()
	if err != nil {
		return nil, nil, err
	}
	plan, err := testplan.Load(root)
	if err != nil {
		return nil, nil, err
	}
	var names []string
	queues := map[int]map[int][]*command{} // by stage and queue
	for _, s := range plan.Suites {
		names = append(names, s.Name)
		if !selected.MatchString(s.Name) {
			continue
		}
		if queues[s.Stage] == nil {
			queues[s.Stage] = map[int][]*command{}
		}
		for _, argv := range s.Commands(goTest, tier) {
			queues[s.Stage][s.Queue] = append(queues[s.Stage][s.Queue], &command{argv: argv, suite: s.Name})
		}
	}
	if len(queues) == 0 {
		return nil, nil, fmt.Errorf("no suite matches %q; the suites are: %s", pattern, strings.Join(names, ", "))
	}
	for _, n := range slices.Sorted(maps.Keys(queues)) {
		stages = append(stages, slices.Collect(maps.Values(queues[n])))
	}
	if tier == "system" {
		checkNotSelected = plan.CheckNotSelected
	}
	return stages, checkNotSelected, nil
}
