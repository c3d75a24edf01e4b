package testproc

import (
	"iter"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"
)

// `make soak` sets these variables for the tests that generate their cases.
const (
	// SeedEnv replaces the fixed seed of a generated test.
	SeedEnv = "BLOCKHOUSE_SEED"
	// DurationEnv gives a generated test a time, such as 10m, in which it tries further cases.
	DurationEnv = "BLOCKHOUSE_DURATION"
)

// Seed returns the seed of a generated test, and logs it. The seed is the value of SeedEnv, or fixed
// if that variable is empty, so that `make check` tries the same cases on every run.
func Seed(t testing.TB, fixed int) int {
	t.Helper()
	seed := Number(t, SeedEnv, fixed)
	t.Logf("%s=%d", SeedEnv, seed)
	return seed
}

// Duration returns the value of DurationEnv, or 0 if that variable is empty.
func Duration(t testing.TB) time.Duration {
	t.Helper()
	value := os.Getenv(DurationEnv)
	if value == "" {
		return 0
	}
	d, err := time.ParseDuration(value)
	if err != nil || d <= 0 {
		t.Fatalf("invalid %s %q: must be a positive duration, such as 10m", DurationEnv, value)
	}
	return d
}

// Rounds yields the numbers from 0 to n-1. If DurationEnv is set, it continues until that time has
// passed since the start of the loop, so a caller with a list of cases must wrap around. A slow machine
// therefore omits none of the first n rounds. Rounds stops early when the test has failed.
func Rounds(t testing.TB, n int) iter.Seq[int] {
	t.Helper()
	limit := Duration(t)
	return func(yield func(int) bool) {
		start := time.Now()
		for i := 0; !t.Failed(); i++ {
			if i >= n && time.Since(start) >= limit || !yield(i) {
				return
			}
		}
	}
}

// Seeds yields the consecutive seeds of a simulation. By default these are few seeds from 0.
// SIM_FROM or SeedEnv sets the first seed, SIM_SEEDS sets their number, and DurationEnv adds
// seeds until its time has passed.
func Seeds(t testing.TB, few int) iter.Seq[uint64] {
	t.Helper()
	first, n := Number(t, "SIM_FROM", Seed(t, 0)), Number(t, "SIM_SEEDS", few)
	if n == 0 {
		t.Fatal("invalid SIM_SEEDS 0: must be a positive integer")
	}
	rounds := Rounds(t, n)
	return func(yield func(uint64) bool) {
		for i := range rounds {
			if !yield(uint64(first + i)) {
				return
			}
		}
	}
}

// RunSeeds calls run for each seed, on all processors, and then calls collect with its result. The
// calls of collect do not overlap, and no further seed starts after collect has returned false.
// RunSeeds returns the number of seeds that ran.
func RunSeeds[R any](seeds iter.Seq[uint64], run func(seed uint64) R, collect func(R) bool) (n int) {
	var (
		mu      sync.Mutex // guards n and stopped
		stopped bool
		wg      sync.WaitGroup
	)
	running := make(chan struct{}, runtime.GOMAXPROCS(0))
	for seed := range seeds {
		running <- struct{}{}
		mu.Lock()
		stop := stopped
		mu.Unlock()
		if stop {
			break
		}
		wg.Go(func() {
			defer func() { <-running }()
			result := run(seed)
			mu.Lock()
			defer mu.Unlock()
			n++
			stopped = !collect(result) || stopped
		})
	}
	wg.Wait()
	return n
}
