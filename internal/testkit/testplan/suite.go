package testplan

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Tiers lists the tiers of `make check` in ascending order (internal/testkit/testproc/tier.go).
var Tiers = []string{"unit", "integration", "system"}

// Suite is a set of tests that `make check` runs with one command.
type Suite struct {
	Name     string
	Tier     string        // Tier is the highest tier that has tests of the suite.
	Needs    string        // Needs describes what the machine must have.
	Time     time.Duration // Time is the measured wall time.
	Stage    int           // Stage orders the suites: all suites of a stage end before the next begins.
	Queue    int           // Queue selects one of the stage's queues, which run at the same time.
	Race     bool          // Race turns the race detector on.
	Together bool          // Together runs several packages at the same time.
	Parallel int           // Parallel is the flag -parallel of go test, or 0 for its default.
	Packages []string
	Tests    []string // Tests, if set, takes only these tests out of the suites that own the packages.

	dirs []string // the packages that the suite runs
	skip []string // the tests of those packages that other suites run
}

// assignSuites gives each package to the suite with the most specific pattern for it.
func (p *Plan) assignSuites(all packages) error {
	var errs []error
	owners, patterns := map[string]*Suite{}, map[string]string{}
	for _, s := range p.Suites {
		dirs, err := all.matching(s.Packages)
		if err == nil && (s.Name == "" || s.Needs == "" || s.Time <= 0 || s.Stage < 1 || !slices.Contains(Tiers, s.Tier)) {
			err = errors.New("it needs a name, needs, a time, a stage, and the tier unit, integration or system")
		}
		if err != nil {
			return fmt.Errorf("suite %q: %w", s.Name, err)
		}
		if s.Tests != nil {
			s.dirs = dirs
			continue
		}
		for _, dir := range dirs {
			for _, pattern := range s.Packages {
				if pattern == patterns[dir] {
					errs = append(errs, fmt.Errorf("%s is in the suites %q and %q", dir, owners[dir].Name, s.Name))
				} else if matches(pattern, dir) && patterns[dir] != dir && (pattern == dir || len(pattern) > len(patterns[dir])) {
					owners[dir], patterns[dir] = s, pattern
				}
			}
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(all)) {
		if s := owners[dir]; s != nil {
			s.dirs = append(s.dirs, dir)
		} else {
			errs = append(errs, fmt.Errorf("package %s is in no suite; add it to one", dir))
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	for _, s := range p.Suites {
		for _, test := range s.Tests {
			errs = append(errs, s.take(test, all, owners))
		}
	}
	return errors.Join(errs...)
}

// take makes the owners of the suite's packages skip a test. An owner skips that name in all of its
// packages, so the suite must include each of them that has such a test.
func (s *Suite) take(test string, all packages, owners map[string]*Suite) error {
	has := func(dir string) bool { return slices.Contains(all[dir].Funcs, test) }
	if !slices.ContainsFunc(s.dirs, has) {
		return fmt.Errorf("suite %q: its packages have no %s", s.Name, test)
	}
	for _, dir := range s.dirs {
		owner := owners[dir]
		if !has(dir) || slices.Contains(owner.skip, test) {
			continue
		}
		owner.skip = append(owner.skip, test)
		for _, other := range owner.dirs {
			if has(other) && !slices.Contains(s.dirs, other) {
				return fmt.Errorf("suite %q: %s of %s would never run; add that package, or rename the test", s.Name, test, other)
			}
		}
	}
	return nil
}

// Commands returns the commands that run the suite's tests up to the given tier. The argument goTest
// starts with "go test" and has the flags that all tests share.
func (s *Suite) Commands(goTest []string, tier string) [][]string {
	if slices.Index(Tiers, s.Tier) < slices.Index(Tiers, tier) {
		tier = s.Tier
	}
	jobs := 1
	if s.Together {
		jobs = runtime.NumCPU() + 2 // many of those tests wait for timers
	}
	flags := []string{"-timeout", "60m", "-p", strconv.Itoa(jobs)}
	if s.Race {
		flags = append(flags, "-race")
	}
	if s.Parallel > 0 {
		flags = append(flags, "-parallel", strconv.Itoa(s.Parallel))
	}
	if s.Tests != nil {
		flags = append(flags, "-run", exactly(s.Tests))
	}
	if s.skip != nil {
		flags = append(flags, "-skip", exactly(s.skip))
	}
	return commands(goTest, []string{"BLOCKHOUSE_TIER=" + tier}, flags, s.dirs)
}

// CheckNotSelected returns an error if a test that a run of the system tier has left out for the given
// reason would never run. The test may be a subtest, and pkg is an import path.
func (p *Plan) CheckNotSelected(pkg, test, reason string) error {
	tier, _, isTier := strings.Cut(reason, " tier (")
	test, _, _ = strings.Cut(test, "/")
	switch {
	case !isTier:
	case tier != "soak":
		return fmt.Errorf("it needs the %s tier, which is above that of its suite in %s", tier, File)
	case !slices.ContainsFunc(p.Parts, func(part *Part) bool { return part.runs(pkg, test) }):
		return errors.New("no part of make soak runs it; call testproc.Tier(t, testproc.Soak) in the test's own package")
	}
	return nil
}
