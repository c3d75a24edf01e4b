package settings

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
)

func validState(*testing.T) (*State, invariants.Checker) {
	m := New(nil)
	m.s.Format, m.s.Version, m.s.Values["a"] = 2, 5, &Value{Value: "x", Version: 3, Prev: 1}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*State){
		"has version 6":             func(s *State) { s.Values["a"].Version = 6 },
		"must be above 3":           func(s *State) { s.Values["a"].Prev = 3 },
		"changed without a version": func(s *State) { s.Values["a"].Value = "y" },
		"without a version above 3": func(s *State) { s.Values["a"].Version = 2 },
		"format decreased":          func(s *State) { s.Format-- },
		"settings decreased":        func(s *State) { s.Version-- },
	})
}
