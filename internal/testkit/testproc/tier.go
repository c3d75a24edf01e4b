package testproc

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TierEnv names the highest tier of tests that runs. A tier includes all tiers below it.
// If the variable is unset or empty, only the unit tier runs.
const TierEnv = "BLOCKHOUSE_TIER"

// Level identifies a tier of tests by what its tests need.
type Level int

// The tiers, from the cheapest to the most expensive.
const (
	// Unit tests need only Go and no root. A test that does not call Tier is a unit test.
	Unit Level = iota
	// Integration tests need only Go and a git clone, but they start clusters, compile
	// binaries or are slow.
	Integration
	// System tests need root, kernel features, or the external tools of `make deps`.
	System
	// Soak tests need the same as system tests and take minutes each.
	Soak
)

var levelNames = []string{"unit", "integration", "system", "soak"}

// String returns the value of TierEnv that selects the tier.
func (l Level) String() string { return levelNames[l] }

// ExcludedPrefix starts the message of every skip that this package makes. Any other skip
// is a failure (internal/cmd/testsum).
const ExcludedPrefix = "not selected: "

// SelectedTier returns the highest tier that the environment selects. It returns an error
// if TierEnv does not name a tier.
func SelectedTier() (Level, error) {
	value := os.Getenv(TierEnv)
	name := strings.ToLower(strings.TrimSpace(value))
	if name == "" {
		return Unit, nil
	}
	i := slices.Index(levelNames, name)
	if i < 0 {
		return Unit, fmt.Errorf("invalid %s %q: must be unit, integration, system or soak", TierEnv, value)
	}
	return Level(i), nil
}

// Selected reports whether tests of the given tier run. A test uses it to do more work in
// a higher tier, for example to run more seeds.
func Selected(t testing.TB, l Level) bool {
	t.Helper()
	highest, err := SelectedTier()
	if err != nil {
		t.Fatal(err)
	}
	return l <= highest
}

// Tier assigns the test to a tier, and skips it unless that tier is selected. Tier must be
// called from the goroutine of t. Benchmarks are never skipped, because they only run on
// request.
func Tier(t testing.TB, l Level) {
	t.Helper()
	if _, benchmark := t.(*testing.B); !benchmark && !Selected(t, l) {
		exclude(t, fmt.Sprintf("%s tier (%s=%s runs it)", l, TierEnv, l))
	}
}

// OnlyIf skips a test function that is not a test of its own unless requested is true. Such
// a function is the entry point of a child process, or a debugging aid that an environment
// variable switches on. The argument what says which. Never use OnlyIf for something that
// the machine lacks: use Tier and fail.
func OnlyIf(t testing.TB, requested bool, what string) {
	t.Helper()
	if !requested {
		exclude(t, what)
	}
}

// exclude is the only function of the project that may skip a test.
func exclude(t testing.TB, why string) {
	t.Helper()
	t.Skip(ExcludedPrefix + why)
}

// A misspelled tier stops the test binary, even if none of the selected tests checks the tier.
func init() {
	highest, err := SelectedTier()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if highest >= System {
		addSbinToPath()
	}
}

// addSbinToPath adds the directories that Find searches to the PATH. Tests run external tools by
// name, and an ordinary user's PATH lacks the directories of many of them.
func addSbinToPath() {
	path := filepath.SplitList(os.Getenv("PATH"))
	for _, dir := range sbinDirs {
		if !slices.Contains(path, dir) {
			path = append(path, dir)
		}
	}
	_ = os.Setenv("PATH", strings.Join(path, string(os.PathListSeparator))) // the name and the value are valid
}

// Need assigns the test to the system tier, and fails it if one of the programs is missing.
func Need(t testing.TB, programs ...string) {
	t.Helper()
	Tier(t, System)
	for _, p := range programs {
		if _, err := Find(p); err != nil {
			t.Fatal(err)
		}
	}
}

// NeedRoot assigns the test to the system tier, and fails it unless it runs as root. The
// argument why says what the test needs root for, for example "to attach a loop device".
func NeedRoot(t testing.TB, why string) {
	t.Helper()
	Tier(t, System)
	if os.Geteuid() != 0 {
		t.Fatalf("this test needs root %s; run: sudo make test-system", why)
	}
}
