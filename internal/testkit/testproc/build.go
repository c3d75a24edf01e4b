package testproc

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
)

// Program describes how to build a main package for a test.
type Program struct {
	Package string // an import path, or a path relative to Dir
	Dir     string // the working directory of the go command; empty means that of the test
	Tags    string // build tags, separated by commas
	Static  bool   // build without cgo, as `make build` does
	Race    bool   // build with the race detector, which needs cgo
}

// Build writes the program's executable to the absolute path out, without debug information.
//
// Linking clusterd takes seconds, and many packages need the same binary. Go's build cache keeps the
// executables of `go run` but not those of `go build`, so Build lets `go run` pass the executable to cp.
func (p Program) Build(out string) error {
	flags, env := []string{"-tags", p.Tags}, os.Environ()
	if p.Static {
		flags, env = append(flags, "-trimpath"), append(env, "CGO_ENABLED=0")
	}
	if p.Race {
		flags, env = append(flags, "-race"), append(env, "CGO_ENABLED=1")
	}
	cmd := exec.Command("go", slices.Concat([]string{"run", "-exec", "cp"}, flags, []string{p.Package, out})...)
	cmd.Dir, cmd.Env = p.Dir, env
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", p.Package, err, text)
	}
	return nil
}
