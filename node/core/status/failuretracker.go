package status

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// FailureTracker tracks how long each of several named items has been failing without interruption, so that
// status reports persistent failures but not transient ones. The zero value is an empty tracker.
type FailureTracker struct {
	mu sync.Mutex
	m  map[string]failureStart
}

type failureStart struct {
	since env.Boot
	why   string
}

// Failure is a failure that has persisted for some time.
type Failure struct {
	Name string
	Why  string // the newest reason
	For  time.Duration
}

// Fail records that an item is failing now. It reports whether the failure is new.
func (s *FailureTracker) Fail(name, why string, now env.Boot) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.m == nil {
		s.m = map[string]failureStart{}
	}
	old, known := s.m[name]
	if !known {
		old.since = now
	}
	s.m[name] = failureStart{old.since, why}
	return !known
}

// Clear records that an item is no longer failing.
func (s *FailureTracker) Clear(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.m, name)
}

// Retain forgets all items that are not in names.
func (s *FailureTracker) Retain(names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n := range s.m {
		if !slices.Contains(names, n) {
			delete(s.m, n)
		}
	}
}

// List returns the items that have been failing for at least d, sorted by name.
func (s *FailureTracker) List(now env.Boot, d time.Duration) (out []Failure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n, x := range s.m {
		if is := now.Sub(x.since); is >= d {
			out = append(out, Failure{n, x.why, is})
		}
	}
	slices.SortFunc(out, func(a, b Failure) int { return strings.Compare(a.Name, b.Name) })
	return out
}
