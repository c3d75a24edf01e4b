package testplan

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestEveryTestRuns fails for a package that is in no suite, and for a soak test that is in no part.
func TestEveryTestRuns(t *testing.T) {
	t.Parallel()
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	plan, err := Load(root)
	if err != nil {
		t.Fatal(err)
	}
	var total time.Duration
	for _, p := range plan.Parts {
		total += p.Time
		if p.Time >= time.Hour {
			t.Errorf("part %s takes %v; divide it into parts of less than an hour", p.Name, p.Time)
		}
	}
	if total > 10*time.Hour {
		t.Errorf("the parts take %v, but the qualification must end within ten hours", total)
	}
}

// sample is a repository whose tests are only parsed and never compiled.
var sample = map[string]string{
	"go.mod":     "module m\n\ngo 1.26\n",
	"csi/go.mod": "module m/csi\n\ngo 1.26\n",
	"a/a_test.go": `package a
func TestShort() { other.plain() }
func TestHeavy() {}
func TestLong() { helper() }
func TestTable() { _ = table }
func TestSeeds() { r.seeds(); helper() }
func TestCount() { testproc.Count() }
func TestRapid() { rapid.Check() }
func helper() { long() }
func long() { testproc.Tier(t, testproc.Soak) }
func (r rig) seeds() { testproc.Seeds() }
var table = []any{long}`,
	"a/b/b_test.go":   "package b\nfunc TestHeavy() {}",
	"a/c/c.go":        "package c",
	"csi/d/d_test.go": "package d\nfunc TestD() {}",
}

const samplePlan = `
suite = [
  {name = "tree", tier = "system", needs = "root", time = "1m", stage = 1, race = true, packages = ["a/...", "csi/..."]},
  {name = "one", tier = "unit", needs = "Go", time = "1m", stage = 1, parallel = 4, packages = ["a/b"]},
  {name = "heavy", tier = "system", needs = "Go", time = "1m", stage = 2, packages = ["a"], tests = ["TestHeavy"]},
]
[[part]]
name = "p"
time = "1m"
step = [
  {packages = ["a"], tests = "Table"},
  {packages = ["..."]},
  {packages = ["a"], each = "2m"},
  {packages = ["a"], count = 9},
  {packages = ["a"], checks = 8},
  {packages = ["a/b"], race = true},
]`

// loadSample loads the sample after it has replaced pairs of texts in the plan.
func loadSample(t *testing.T, oldNew ...string) (*Plan, error) {
	t.Helper()
	root := t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for name, text := range sample {
		write(name, text)
	}
	write(File, strings.NewReplacer(oldNew...).Replace(samplePlan))
	return Load(root)
}

func TestCommands(t *testing.T) {
	t.Parallel()
	plan, err := loadSample(t)
	if err != nil {
		t.Fatal(err)
	}
	goTest := []string{"go", "test", "-json"}
	var commands [][]string
	for _, s := range plan.Suites {
		commands = append(commands, s.Commands(goTest, "integration")...)
	}
	for _, s := range plan.Parts[0].Steps {
		commands = append(commands, s.Commands(goTest, 7)...)
	}
	var got []string
	for _, c := range commands {
		if slices.Contains(c, "-race") == slices.Contains(c, "CGO_ENABLED=0") {
			t.Errorf("only the race detector needs cgo, but the command is %q", c)
		}
		got = append(got, strings.Replace(strings.Join(c, " "), " CGO_ENABLED=0", "", 1))
	}
	const (
		check = " go test -C . -json -timeout 60m -p 1 "
		soak  = "env BLOCKHOUSE_SEED=7 RAPID_SEED=7 BLOCKHOUSE_TIER=soak"
		long  = " go test -C . -json -timeout 90m -p 1 "
	)
	want := []string{
		"env BLOCKHOUSE_TIER=integration" + check + "-race -skip ^TestHeavy$ ./a",
		"env BLOCKHOUSE_TIER=integration go test -C csi -json -timeout 60m -p 1 -race -skip ^TestHeavy$ ./d",
		"env BLOCKHOUSE_TIER=unit" + check + "-parallel 4 ./a/b",
		"env BLOCKHOUSE_TIER=integration" + check + "-run ^TestHeavy$ ./a",
		soak + long + "-run ^TestTable$ ./a",
		soak + long + "-run ^TestLong$ ./a",
		soak + " BLOCKHOUSE_DURATION=2m0s" + long + "-run ^TestSeeds$ ./a",
		soak + " BLOCKHOUSE_PROVE=9" + long + "-run ^TestCount$ ./a",
		soak + " RAPID_CHECKS=8" + long + "-run ^TestRapid$ ./a",
		"env BLOCKHOUSE_TIER=system" + long + "-race ./a/b",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the commands are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	for _, c := range []struct {
		test, reason string
		refused      bool
	}{
		{"TestLong/sub", "soak tier (…)", false},
		{"TestHeavy", "soak tier (…)", true},
		{"TestLong", "system tier (…)", true},
		{"TestHeavy", "child process of TestMutations", false},
	} {
		if err := plan.CheckNotSelected("m/a", c.test, c.reason); (err != nil) != c.refused {
			t.Errorf("%s is left out as %q, and the error is %v", c.test, c.reason, err)
		}
	}
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ old, new, want string }{
		{`, "csi/..."`, ``, "package csi/d is in no suite"},
		{`"csi/..."`, `"csi/...", "a/b"`, `a/b is in the suites "tree" and "one"`},
		{`"csi/..."`, `"csi/...", "a/c"`, `"a/c" selects no package with tests`},
		{`4, packages = ["a/b"]`, `4, packages = ["csi/d"]`, "TestHeavy of a/b would never run"},
		{`["TestHeavy"]`, `["TestGone"]`, "have no TestGone"},
		{`tier = "unit"`, `tier = "soak"`, "the tier unit, integration or system"},
		{`parallel`, `paralel`, "unknown key suite.paralel"},
		{`{packages = ["..."]},`, ``, "TestLong of a is in no part"},
		{`{packages = ["a"], each = "2m"},`, ``, "TestSeeds of a is in no part"},
		{`"Table"`, `"Gone"`, "step 1: it selects no test"},
		{`count = 9`, `count = 9, race = true`, "exclude each other"},
	} {
		if _, err := loadSample(t, c.old, c.new); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %s instead of %s, the error is %v, want %q", c.new, c.old, err, c.want)
		}
	}
}
