//go:build kubernetes

package test

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// specState is the outcome of a spec of the storage suite.
type specState string

const (
	specPassed   specState = "passed"
	specFailed   specState = "failed"
	specSkipped  specState = "skipped"  // by the suite itself
	specExcluded specState = "excluded" // by the table exclusions
	specNotRun   specState = "not run"
)

// specResult is the last result of a spec.
type specResult struct {
	Name   string
	State  specState
	Reason string // why the spec did not pass
	Clean  bool   // the run that included the spec has left no volume, mount or session behind
}

// suiteResults keeps the results of the storage suite in a directory, across runs.
type suiteResults struct {
	dir   string
	specs []string // the names of all specs

	mu sync.Mutex
	of map[string]specResult
}

// openSuiteResults reads the results of earlier runs.
func openSuiteResults(t *testing.T, dir string, specs []string) *suiteResults {
	must(t, os.MkdirAll(dir, 0o755))
	s := &suiteResults{dir: dir, specs: specs, of: map[string]specResult{}}
	for _, name := range specs {
		r := specResult{Name: name, State: specNotRun}
		if text, err := os.ReadFile(s.file(name, ".json")); !errors.Is(err, fs.ErrNotExist) {
			must(t, errors.Join(err, json.Unmarshal(text, &r)))
		}
		s.of[name] = r
	}
	return s
}

// file returns the path of a file that belongs to a spec.
func (s *suiteResults) file(name, extension string) string {
	return filepath.Join(s.dir, fmt.Sprintf("%.6x%s", sha256.Sum256([]byte(name)), extension))
}

func (s *suiteResults) reportFile() string { return filepath.Join(s.dir, "report.txt") }

// settled reports whether a spec does not need to run again.
func (s *suiteResults) settled(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.of[name]
	return r.State == specExcluded || r.State == specSkipped || r.State == specPassed && r.Clean
}

// markClean records that a run of the specs has left nothing behind. No spec may be running.
func (s *suiteResults) markClean(specs []string) error {
	for _, name := range specs {
		r := s.of[name]
		r.Clean = true
		if err := s.add(r); err != nil {
			return err
		}
	}
	return nil
}

// add records a result, and rewrites the report, which lists the specs by their state and reason.
func (s *suiteResults) add(r specResult) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.of[r.Name] = r
	groups := map[string][]string{}
	for _, name := range s.specs {
		reason, _, _ := strings.Cut(s.of[name].Reason, "\n")
		heading := strings.TrimSuffix(fmt.Sprintf("%s: %.200s", s.of[name].State, reason), ": ")
		groups[heading] = append(groups[heading], name)
	}
	var report []byte
	for _, heading := range slices.Sorted(maps.Keys(groups)) {
		report = fmt.Appendf(report, "%d %s\n\t%s\n", len(groups[heading]), heading, strings.Join(groups[heading], "\n\t"))
	}
	text, err := json.Marshal(r)
	return errors.Join(err, os.WriteFile(s.file(r.Name, ".json"), text, 0o644), os.WriteFile(s.reportFile(), report, 0o644))
}

// summary returns the number of specs in each state.
func (s *suiteResults) summary() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := map[specState]int{}
	for _, r := range s.of {
		n[r.State]++
	}
	return fmt.Sprintf("of the storage suite's %d specs, %d have passed, %d have failed, %d were skipped, %d are excluded and %d have not run; see %s",
		len(s.of), n[specPassed], n[specFailed], n[specSkipped], n[specExcluded], n[specNotRun], s.reportFile())
}
