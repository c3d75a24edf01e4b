package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testplan"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// project creates a repository with the parts a and b. Each of them notes that it ran, and then runs
// the script with its name, if there is one. Only the tests of a import the harness and read the page.
const project = `git init -q && mkdir -p csi docs test/a test/b test/harness
printf 'module m\n\ngo 1.26\n' >go.mod
printf 'module m/csi\n\ngo 1.26\n' >csi/go.mod
echo 'package m' >product.go
echo 'package harness' >test/harness/harness.go
printf 'package a\nimport ("testing"; _ "m/test/harness")\nfunc TestA(*testing.T) {}\n' >test/a/a_test.go
printf 'package b\nimport "testing"\nfunc TestB(*testing.T) {}\n' >test/b/b_test.go
touch README.md docs/page.md
printf 'a b:\n\tprintf $@$$SIM_SEEDS >>../ran\n\t[ ! -e ../$@ ] || sh ../$@\n' >Makefile
cat >test/suites.toml <<END
suite = [{name = "all", tier = "unit", needs = "Go", time = "1m", stage = 1, packages = ["..."]}]
part = [
  {name = "a", time = "40m", reads = ["docs/page.md"], step = [{packages = ["test/a"], make = ["a"]}]},
  {name = "b", time = "30m", step = [{packages = ["test/b"], make = ["b"]}]},
]
END
`

func TestResume(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // needs git and make
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("MAKEFLAGS", "i")
	t.Setenv("SIM_SEEDS", "1") // a part must not inherit it
	dir := t.TempDir()
	root := filepath.Join(dir, "clone")
	if err := os.Mkdir(root, 0o755); err != nil {
		t.Fatal(err)
	}
	const commit = "git add . && git -c user.name=test -c user.email=test@example.test commit -qm change"
	for _, step := range []struct {
		what, before, wantListed, wantRan, wantErr string
		interrupted                                bool
		seed                                       int
	}{
		{what: "a part fails", seed: 7, before: project + "echo false >../a",
			wantListed: "1 h 10 min, of which 1 h 10 min remain", wantRan: "ab", wantErr: "a: failed with seed 7"},
		{what: "another seed does not hide the failure", seed: 8, before: "rm ../a", wantRan: "ab", wantErr: "with seed 7"},
		{what: "nor does a change to the source", seed: 8, before: "echo >>product.go", wantRan: "ab", wantErr: "with seed 7"},
		{what: "only the failed part is repeated, with its seed", wantListed: "failed with seed 7", wantRan: "a"},
		{what: "a chosen seed has passed already", seed: 8},
		{what: "a commit changes nothing", before: commit, wantListed: "of which 0 min remain"},
		{what: "a new checkout", before: "cd .. && mv clone old && git clone -q old clone", wantListed: "passed with seed 7"},
		{what: "a document changes", before: "echo text >README.md && touch docs/new.svg"},
		{what: "a time in the list changes", before: "sed -i s/40m/41m/ test/suites.toml"},
		{what: "a step changes", before: `sed -i 's/\["b"\]/["-s", "b"]/' test/suites.toml`, wantRan: "b"},
		{what: "a page that a part runs changes", before: "echo text >docs/page.md", wantRan: "a"},
		{what: "a test changes", before: "echo >>test/b/b_test.go", wantListed: "since its tests changed", wantRan: "b"},
		{what: "test data changes", before: "mkdir test/b/testdata && touch test/b/testdata/x.md", wantRan: "b"},
		{what: "a harness changes", before: "echo >>test/harness/harness.go", wantRan: "a"},
		{what: "a tool changes", before: "mkdir tools && touch tools/deps", wantRan: "ab"},
		{what: "the product changes", before: "echo >>product.go", wantListed: "since the product changed", wantRan: "ab"},
		{what: "a file of the product is deleted", before: "rm product.go", wantRan: "ab"},
		{what: "another machine", before: "cp ../results/results test/soak-results && rm -r ../results"},
		{what: "an interrupt", before: "touch unit.service", interrupted: true, wantErr: "interrupted"},
		{what: "the source changes during a part", before: "echo touch edit >../b", wantRan: "ab", wantErr: "does not count"},
		{what: "that part is repeated", before: "rm edit ../b", wantRan: "b"},
	} {
		prepare := exec.Command("sh", "-ec", ": >../ran\n"+step.before)
		prepare.Dir = root
		if out, err := prepare.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", step.what, err, out)
		}
		plan, err := testplan.Load(root)
		if err != nil {
			t.Fatal(err)
		}
		var listed strings.Builder
		q := &qualification{root, []string{"go", "test"}, step.seed, results{root, filepath.Join(dir, "results")}, &listed}
		if err := q.list(plan.Parts); err != nil || !strings.Contains(listed.String(), step.wantListed) {
			t.Errorf("%s: the list lacks %q (%v):\n%s", step.what, step.wantListed, err, &listed)
		}
		ctx, cancel := context.WithCancel(t.Context())
		if step.interrupted {
			cancel()
		}
		q.out = io.Discard
		err = q.run(ctx, plan.Parts)
		cancel()
		if (err == nil) != (step.wantErr == "") || err != nil && !strings.Contains(err.Error(), step.wantErr) {
			t.Errorf("%s: error %v, want %q", step.what, err, step.wantErr)
		}
		if ran, err := os.ReadFile(filepath.Join(dir, "ran")); err != nil || string(ran) != step.wantRan {
			t.Errorf("%s: parts %q ran (%v), want %q", step.what, ran, err, step.wantRan)
		}
	}
}

func TestEveryRealPartHasAKey(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // needs git, and the modules of the CSI driver
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	plan, err := testplan.Load(root)
	if err != nil {
		t.Fatal(err)
	}
	q := &qualification{root: root, results: results{root, t.TempDir()}, out: io.Discard}
	if err := q.list(plan.Parts); err != nil {
		t.Error(err)
	}
}

func TestAnEmptySelectionIsAnError(t *testing.T) {
	all := []*testplan.Part{{Name: "lab-a"}, {Name: "lab-b"}, {Name: "fuzz"}}
	for pattern, want := range map[string]int{"": 3, "^lab": 2, "x": 0, "(": 0} {
		if parts, err := selectParts(all, pattern); len(parts) != want || (err != nil) != (want == 0) {
			t.Errorf("%q selects %v with error %v, want %d parts", pattern, parts, err, want)
		}
	}
}
