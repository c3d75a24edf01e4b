// Package testinvariants tests invariant checkers.
package testinvariants

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// Detects checks that a checker accepts the state that valid returns, and rejects it after each of
// the changes. The key of a change is a part of the expected error, which identifies the rule.
func Detects[T any](t *testing.T, valid func(*testing.T) (T, invariants.Checker), changes map[string]func(T)) {
	t.Helper()
	for want, change := range changes {
		t.Run(want, func(t *testing.T) {
			state, checker := valid(t)
			for range 2 { // the second check also compares the state with the first
				if err := checker.Check(); err != nil {
					t.Fatalf("the valid state is rejected: %v", err)
				}
			}
			change(state)
			if err := checker.Check(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the checker returned %v", err)
			}
		})
	}
}
