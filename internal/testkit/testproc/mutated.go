package testproc

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// MutationEnv lists the safety rules that are off in a build with the tag mutations
// (internal/assert/mutation).
const MutationEnv = "BLOCKHOUSE_MUTATION"

// AllRulesOn skips the test in a child process of Mutated, where safety rules are off.
func AllRulesOn(t testing.TB) {
	t.Helper()
	OnlyIf(t, os.Getenv(MutationEnv) == "", "a safety rule is disabled")
}

// MutationChild skips the test unless it runs in a child process of Mutated.
func MutationChild(t testing.TB) {
	t.Helper()
	OnlyIf(t, os.Getenv(MutationEnv) != "", "child process of TestMutations")
}

// Mutated rebuilds the current package's test binary with the build tag mutations. It returns a
// function that runs the tests that match run with the given rules disabled. Mutated assigns the
// test to the soak tier, because it builds another binary only to show that a test can fail.
func Mutated(t *testing.T) func(rules, run string, env ...string) ([]byte, error) {
	t.Helper()
	Tier(t, Soak)
	return buildMutated(t)
}

func buildMutated(t *testing.T) func(rules, run string, env ...string) ([]byte, error) {
	t.Helper()
	bin := filepath.Join(t.TempDir(), "mutated")
	if out, err := exec.Command("go", "test", "-c", "-tags", "mutations,invariants", "-o",
		bin, ".").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return func(rules, run string, env ...string) ([]byte, error) {
		c := exec.Command(bin, "-test.run="+run, "-test.v", "-test.timeout=10m")
		c.Env = append(append(os.Environ(), MutationEnv+"="+rules), env...)
		return c.CombinedOutput()
	}
}

// Mutation is a set of rules that are switched off together.
type Mutation struct {
	Rules string   // separated by commas
	Env   []string // environment for the test that searches for a failing run
}

// RequireDetected applies each Mutation in turn and fails the test unless the simulation detects it. The
// package's TestOneMutation must search for a simulation run that fails, and print "MISSED", the
// seed and the failure. RequireDetected assigns the test to the integration tier.
func RequireDetected(t *testing.T, ms []Mutation) {
	t.Helper()
	Tier(t, Integration)
	run := buildMutated(t)
	rows := make([]string, len(ms))
	wide := 0
	for _, m := range ms {
		wide = max(wide, len(m.name()))
	}
	var wg sync.WaitGroup
	free := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i, m := range ms {
		wg.Go(func() {
			free <- struct{}{}
			defer func() { <-free }()
			out, err := run(m.Rules, "^TestOneMutation$", append(m.Env, "GOMAXPROCS=1")...)
			_, what, missed := bytes.Cut(out, []byte("MISSED "))
			if err != nil || !missed {
				t.Errorf("%s is disabled, but no test detects it: %v\n%s", m.Rules, err, out)
				return
			}
			seed, what, _ := bytes.Cut(what, []byte(" "))
			what, _, _ = bytes.Cut(what, []byte("\n"))
			rows[i] = fmt.Sprintf("without %-*s | seed %4s | %s", wide, m.name(), seed, what)
		})
	}
	wg.Wait()
	for _, r := range rows {
		if r != "" {
			t.Logf("PROOF %s", r)
		}
	}
}

func (m *Mutation) name() string { return strings.ReplaceAll(m.Rules, ",", " + ") }
