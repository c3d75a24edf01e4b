package testproc

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

// outcome records how a helper ends a test, without ending the real one.
type outcome struct {
	testing.TB
	result string
}

func (o *outcome) Skip(...any)           { o.end("skipped") }
func (o *outcome) Fatal(...any)          { o.end("failed") }
func (o *outcome) Fatalf(string, ...any) { o.end("failed") }

func (o *outcome) end(result string) {
	o.result = result
	runtime.Goexit()
}

func outcomeOf(t *testing.T, helper func(testing.TB)) string {
	o := &outcome{TB: t, result: "ran"}
	done := make(chan struct{})
	go func() {
		defer close(done)
		helper(o)
	}()
	<-done
	return o.result
}

func TestTierSelection(t *testing.T) {
	tier := func(l Level) func(testing.TB) { return func(t testing.TB) { Tier(t, l) } }
	missingTool := func(t testing.TB) { Need(t, "no-such-program-anywhere") }
	for i, c := range []struct {
		selected string
		helper   func(testing.TB)
		want     string
	}{
		{"", tier(Unit), "ran"},
		{"", tier(Integration), "skipped"},
		{"integration", tier(Unit), "ran"},
		{"integration", tier(Integration), "ran"},
		{"integration", tier(System), "skipped"},
		{" System ", tier(System), "ran"},
		{"system", tier(Soak), "skipped"},
		{"soak", tier(Soak), "ran"},
		{"sytem", tier(Integration), "failed"},
		{"", missingTool, "skipped"},
		{"integration", missingTool, "skipped"},
		{"system", missingTool, "failed"},
		{"system", func(t testing.TB) { Need(t, "sh") }, "ran"},
	} {
		for _, ci := range []string{"", "true"} {
			t.Setenv("CI", ci)
			t.Setenv(TierEnv, c.selected)
			if got := outcomeOf(t, c.helper); got != c.want {
				t.Errorf("case %d with %s=%q and CI=%q: the test %s, want %s", i, TierEnv, c.selected, ci, got, c.want)
			}
		}
	}
}

func TestAMisspelledTierFailsWithoutAnyTest(t *testing.T) {
	p := Start(t, Spec{Name: "tests", Args: []string{os.Args[0], "-test.run=^$"}, Env: []string{TierEnv + "=sytem"}})
	<-p.Done()
	if p.ExitCode() != 2 || !strings.Contains(p.Output(), `"sytem"`) {
		t.Errorf("exit code %d, want 2 and the invalid value in the output:\n%s", p.ExitCode(), p.Output())
	}
}

// TestOnlyTiersSelectTests searches the project for other ways to leave a test out. A plain
// `go test` would not report them.
func TestOnlyTiersSelectTests(t *testing.T) {
	t.Parallel()
	forbidden := map[string]*regexp.Regexp{
		".go":    regexp.MustCompile(`\b(t|tb|rt)\.Skip(f|Now)?\(|testing\.Short\(|env\("CI"\)`),
		".txtar": regexp.MustCompile(`^(\[\S+\] +)*(skip|stop)\s|\[!?(exec:\S+|short|root)\]`),
	}
	const root = "../../.."
	exempt := map[string]bool{
		"internal/testkit/testproc/tier.go":      true,
		"internal/testkit/testproc/tier_test.go": true,
		"internal/cmd/testsum/main_test.go":      true, // its sample tests skip on purpose
	}
	searched := 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		if d.IsDir() && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir
		}
		name, re := strings.TrimPrefix(path, root+"/"), forbidden[filepath.Ext(path)]
		if d.IsDir() || re == nil || exempt[name] {
			return nil
		}
		text, err := os.ReadFile(path)
		searched++
		for line := range strings.Lines(string(text)) {
			// The expressions are too slow for every line of Go under the race detector.
			suspect := filepath.Ext(path) != ".go" ||
				strings.Contains(line, ".Skip") || strings.Contains(line, ".Short") || strings.Contains(line, `"CI"`)
			if suspect && re.MatchString(line) {
				t.Errorf("%s: use testproc.Tier instead of: %s", name, strings.TrimSpace(line))
			}
		}
		return err
	})
	if err != nil || searched < 1000 {
		t.Fatalf("searched %d files of the project: %v", searched, err)
	}
}
