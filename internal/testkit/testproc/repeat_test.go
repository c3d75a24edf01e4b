package testproc

import "testing"

func TestCountIsNeverBelowTheDefault(t *testing.T) {
	for value, want := range map[string]int{"": 30, "20": 30, "200": 200} {
		t.Setenv(ProveEnv, value)
		if got := Count(t, 30); got != want {
			t.Errorf("Count(30) with %s=%q = %d, want %d", ProveEnv, value, got, want)
		}
	}
}
