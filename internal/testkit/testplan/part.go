package testplan

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// These names show in a test's source what the qualification can add to `make check`.
var (
	// A test with one of soakNames runs only in the soak tier, or tries other cases there.
	soakNames = []string{"testproc.Soak", "testproc.Mutated", "testproc.Seed",
		"gfstest.Cuts", "release.All", "release.Each", "release.EachSince"}
	// A test with one of timedNames generates cases until its time is used.
	timedNames    = []string{"testproc.Duration", "testproc.Rounds", "testproc.Seeds"}
	countedNames  = []string{"testproc.Count"}
	propertyNames = []string{"rapid.Check", "blocktest.Run"}
)

// Part is a piece of the qualification that has one result.
type Part struct {
	Name     string
	Time     time.Duration
	Measured bool     // Measured is false if Time is an estimate.
	Reads    []string // Reads names the documents whose change repeats the part.
	Steps    []*Step  `toml:"step"`
}

// Step selects tests of a part, and says how they run. A test belongs to the first step that selects it.
type Step struct {
	Packages []string
	Tests    string // Tests is a regular expression for the names of the tests.

	// At most one of the following fields is set. Without one, the step runs tests of the soak tier once.
	Each   time.Duration // Each is the time for each generated test.
	Count  int           // Count is the number of repetitions for tests that call testproc.Count.
	Checks int           // Checks is the number of cases for each property test.
	Race   bool          // Race repeats the packages' tests of `make check` with the race detector.
	Make   []string      // Make holds the arguments of a make command that tests the packages.

	dirs    []string
	imports map[string]string   // the import path of each of dirs
	tests   map[string][]string // the selected tests of each of dirs
}

// testID identifies a test by its directory and its name.
type testID struct{ dir, name string }

// assignParts gives each test that `make check` does not run completely to one step.
func (p *Plan) assignParts(all packages) error {
	var errs []error
	taken, names := map[testID]bool{}, map[string]bool{}
	for _, part := range p.Parts {
		if !partName.MatchString(part.Name) || names[part.Name] || part.Time <= 0 || len(part.Steps) == 0 {
			errs = append(errs, fmt.Errorf("part %q: it needs a unique name in lower case, a time and a step", part.Name))
		}
		names[part.Name] = true
		for i, s := range part.Steps {
			if err := s.take(all, taken); err != nil {
				errs = append(errs, fmt.Errorf("part %q, step %d: %w", part.Name, i+1, err))
			}
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(all)) {
		for _, test := range all[dir].Using(slices.Concat(soakNames, timedNames)...) {
			if !taken[testID{dir, test}] {
				errs = append(errs, fmt.Errorf("%s of %s is in no part; add a step, with the key each if the test is generated",
					test, dir))
			}
		}
	}
	return errors.Join(errs...)
}

var partName = regexp.MustCompile(`^[a-z0-9-]+$`)

// take assigns the tests that the step selects and that are not taken yet.
func (s *Step) take(all packages, taken map[testID]bool) error {
	selected, err := regexp.Compile(s.Tests)
	if err != nil {
		return err
	}
	if s.dirs, err = all.matching(s.Packages); err != nil {
		return err
	}
	kinds := []bool{s.Each > 0, s.Count > 0, s.Checks > 0, s.Race, s.Make != nil}
	if len(slices.DeleteFunc(kinds, func(set bool) bool { return !set })) > 1 {
		return errors.New("the keys each, count, checks, race and make exclude each other")
	}
	if s.Race || s.Make != nil {
		if s.Tests != "" {
			return errors.New("the key tests does not apply to race or make")
		}
		return nil
	}
	s.tests, s.imports = map[string][]string{}, map[string]string{}
	for _, dir := range s.dirs {
		timed := all[dir].Using(timedNames...)
		for _, test := range all[dir].Using(s.names()...) {
			if id := (testID{dir, test}); selected.MatchString(test) && !taken[id] && slices.Contains(timed, test) == (s.Each > 0) {
				taken[id] = true
				s.tests[dir], s.imports[dir] = append(s.tests[dir], test), all[dir].ImportPath
			}
		}
	}
	if s.dirs = slices.Sorted(maps.Keys(s.tests)); len(s.dirs) == 0 {
		return errors.New("it selects no test that an earlier step has not taken")
	}
	return nil
}

// names returns the names of which a test must use one to be selected by the step.
func (s *Step) names() []string {
	switch {
	case s.Each > 0:
		return timedNames
	case s.Count > 0:
		return countedNames
	case s.Checks > 0:
		return propertyNames
	}
	return soakNames
}

// Commands returns the test commands of the step, which are none if Make is set. The argument goTest
// starts with "go test" and has the flags that all tests share. The seed must be positive.
func (s *Step) Commands(goTest []string, seed int) (all [][]string) {
	flags := []string{"-timeout", "90m", "-p", "1"} // the timeout only ends a test that hangs
	env := []string{fmt.Sprint("BLOCKHOUSE_SEED=", seed), fmt.Sprint("RAPID_SEED=", seed), "BLOCKHOUSE_TIER=soak"}
	switch {
	case s.Make != nil:
		return nil
	case s.Race:
		return commands(goTest, []string{"BLOCKHOUSE_TIER=system"}, append(flags, "-race"), s.dirs)
	case s.Each > 0:
		env = append(env, fmt.Sprint("BLOCKHOUSE_DURATION=", s.Each))
	case s.Count > 0:
		env = append(env, fmt.Sprint("BLOCKHOUSE_PROVE=", s.Count))
	case s.Checks > 0:
		env = append(env, fmt.Sprint("RAPID_CHECKS=", s.Checks))
	}
	for _, dir := range s.dirs { // packages share names of tests, so each has its own command
		all = append(all, commands(goTest, env, slices.Concat(flags, []string{"-run", exactly(s.tests[dir])}), []string{dir})...)
	}
	return all
}

// String returns what the step runs.
func (s *Step) String() string {
	switch {
	case s.Make != nil:
		return "make " + strings.Join(s.Make, " ")
	case s.Race:
		return "the race detector on " + strings.Join(s.dirs, ", ")
	}
	var lists []string
	for _, dir := range s.dirs {
		lists = append(lists, strings.Join(s.tests[dir], ", ")+" of "+dir)
	}
	return strings.Join(lists, "; ")
}

// Dirs returns the directories of the packages that the part tests, relative to the root.
func (p *Part) Dirs() (dirs []string) {
	for _, s := range p.Steps {
		dirs = append(dirs, s.dirs...)
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// runs reports whether the part runs a top-level test of the package with the given import path.
func (p *Part) runs(pkg, test string) bool {
	for _, s := range p.Steps {
		for dir, tests := range s.tests {
			if s.imports[dir] == pkg && slices.Contains(tests, test) {
				return true
			}
		}
	}
	return false
}
