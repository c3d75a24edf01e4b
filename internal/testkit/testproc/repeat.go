package testproc

import (
	"os"
	"strconv"
	"testing"
)

// ProveEnv sets how often tests repeat their scenario. `make prove N=…` sets it, and `make soak` does not.
// A test that has further cases for the qualification asks Selected(t, Soak), and a test that
// generates its cases uses Seed and Rounds (generated.go).
const ProveEnv = "BLOCKHOUSE_PROVE"

// Count returns how often a test repeats: the value of ProveEnv, but at least few. One value is set
// for many tests, and it must not shorten those that always repeat more often.
func Count(t testing.TB, few int) int {
	t.Helper()
	v := os.Getenv(ProveEnv)
	if v == "" {
		return few
	}
	n, err := strconv.Atoi(v)
	if err != nil || n < 1 {
		t.Fatalf("invalid %s %q: must be a positive integer", ProveEnv, v)
	}
	return max(n, few)
}

// Number returns the non-negative integer in the environment variable env, such as the first seed
// of a simulation. It returns unset if the variable is empty.
func Number(t testing.TB, env string, unset int) int {
	t.Helper()
	s := os.Getenv(env)
	if s == "" {
		return unset
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 {
		t.Fatalf("invalid %s %q: must be a non-negative integer", env, s)
	}
	return n
}
