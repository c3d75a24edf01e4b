package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// Each target notes that it ran, and then runs the script with its name, if there is one.
const makefile = "a b c:\n\tprintf $@$$SIM_SEEDS >>.cache/ran\n\t[ ! -e .cache/$@ ] || sh .cache/$@\n"

var threeParts = []part{{"x/a", []string{"a"}}, {"x/b", []string{"b"}}, {"y/c", []string{"c"}}}

func TestResume(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // needs git and make
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("MAKEFLAGS", "i")
	t.Setenv("SIM_SEEDS", "1") // a part must not inherit it
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "Makefile"), []byte(makefile), 0o644); err != nil {
		t.Fatal(err)
	}
	const commit = "git add . && git -c user.name=test -c user.email=test@example.test commit -qm change"
	for _, step := range []struct {
		what, before, wantRan, wantErr string
		interrupted                    bool
	}{
		{what: "a part fails", wantRan: "abc", wantErr: "x/b",
			before: "git init -q && echo .cache >.gitignore && mkdir .cache && echo false >.cache/b && " + commit},
		{what: "only the failed part is repeated", before: "rm .cache/b", wantRan: "b"},
		{what: "all parts have passed", before: ":"},
		{what: "a change voids the results", before: "touch new", wantRan: "abc"},
		{what: "a changed tree has no results", before: ":", wantRan: "abc"},
		{what: "an interrupt", before: commit, interrupted: true, wantRan: "a", wantErr: "interrupted"},
		{what: "the tree changes during a part", before: "echo touch edit >.cache/b", wantRan: "ab", wantErr: "does not count"},
		{what: "that part is repeated", before: "rm edit .cache/b", wantRan: "bc"},
	} {
		prepare := exec.Command("sh", "-c", step.before+" && : >.cache/ran")
		prepare.Dir = root
		if out, err := prepare.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", step.what, err, out)
		}
		results, err := openResults(root)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		if step.interrupted {
			cancel()
		}
		err = runParts(ctx, threeParts, results, io.Discard)
		cancel()
		if (err == nil) != (step.wantErr == "") || err != nil && !strings.Contains(err.Error(), step.wantErr) {
			t.Errorf("%s: error %v, want %q", step.what, err, step.wantErr)
		}
		if ran, err := os.ReadFile(filepath.Join(root, ".cache/ran")); err != nil || string(ran) != step.wantRan {
			t.Errorf("%s: parts %q ran (%v), want %q", step.what, ran, err, step.wantRan)
		}
	}
}

func TestAnEmptySelectionIsAnError(t *testing.T) {
	for pattern, want := range map[string]int{"": 3, "^x/": 2, "z": 0, "(": 0} {
		if parts, err := selectParts(threeParts, pattern); len(parts) != want || (err != nil) != (want == 0) {
			t.Errorf("%q selects %v with error %v, want %d parts", pattern, parts, err, want)
		}
	}
}
