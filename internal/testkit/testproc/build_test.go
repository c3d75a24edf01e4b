package testproc

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestBuildFollowsTheSource checks that a cached executable is never used for other code.
func TestBuildFollowsTheSource(t *testing.T) {
	t.Parallel()
	Tier(t, Integration)
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("go.mod", "module example\n")
	write("tagged.go", "//go:build tagged\n\npackage main\nfunc init() { print(`tagged `) }")
	for _, c := range []struct{ word, tags, want string }{
		{"old", "", "old"}, {"old", "", "old"}, {"new", "", "new"}, {"new", "tagged", "tagged new"},
	} {
		write("main.go", "package main\nfunc main() { print(`"+c.word+"`) }")
		program := filepath.Join(t.TempDir(), "a program")
		if err := (Program{Package: ".", Dir: dir, Tags: c.tags}).Build(program); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command(program).CombinedOutput(); err != nil || string(out) != c.want {
			t.Errorf("the program printed %q, error %v; want %q", out, err, c.want)
		}
	}
	write("main.go", "package main\nfunc main() { missing() }")
	err := Program{Package: ".", Dir: dir}.Build(filepath.Join(dir, "broken"))
	if err == nil || !strings.Contains(err.Error(), "undefined: missing") {
		t.Errorf("error %v; want the compiler's message", err)
	}
}
