// Package testplan reads test/suites.toml, which divides the tests into the suites of `make check` and
// the parts of `make soak`. It checks that file against the source, and builds the test commands.
package testplan

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlist"
)

// File is the path of the list, relative to the root of the repository.
const File = "test/suites.toml"

// csiModule is the directory of the CSI driver, which is a module of its own.
const csiModule = "csi"

// Plan is the content of File. The comments in that file explain its keys.
type Plan struct {
	Suites []*Suite `toml:"suite"`
	Parts  []*Part  `toml:"part"`
}

// packages holds the packages that have tests, by their directory relative to the root.
type packages map[string]testlist.Package

// Load reads File in the repository at root, and assigns the tests of the source to the suites and
// parts. It returns an error if a test would never run, or if the file names something that does not exist.
func Load(root string) (*Plan, error) {
	var p Plan
	meta, err := toml.DecodeFile(filepath.Join(root, File), &p)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", File, err)
	}
	if unknown := meta.Undecoded(); len(unknown) > 0 {
		return nil, fmt.Errorf("read %s: unknown key %s", File, unknown[0])
	}
	all, err := findPackages(root)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(p.assignSuites(all), p.assignParts(all)); err != nil {
		return nil, fmt.Errorf("%s does not fit the source:\n%w", File, err)
	}
	return &p, nil
}

func findPackages(root string) (packages, error) {
	all := packages{}
	for _, module := range []string{".", csiModule} {
		found, err := testlist.Find(filepath.Join(root, module), "invariants", "./...")
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			dir, err := filepath.Rel(root, p.Dir)
			if err != nil {
				return nil, err
			}
			all[dir] = p
		}
	}
	return all, nil
}

// matches reports whether a pattern selects the package in dir. A pattern is a directory, a directory
// followed by "/..." for the packages in and below it, or "..." for all packages.
func matches(pattern, dir string) bool {
	if prefix, tree := strings.CutSuffix(pattern, "..."); tree {
		return strings.HasPrefix(dir+"/", prefix)
	}
	return pattern == dir
}

// matching returns the sorted directories that the patterns select. Each pattern must select one.
func (all packages) matching(patterns []string) (dirs []string, err error) {
	if len(patterns) == 0 {
		return nil, errors.New("the key packages is missing")
	}
	for _, pattern := range patterns {
		before := len(dirs)
		for dir := range all {
			if matches(pattern, dir) {
				dirs = append(dirs, dir)
			}
		}
		if len(dirs) == before {
			return nil, fmt.Errorf("%q selects no package with tests", pattern)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs), nil
}

// ByModule groups directories by their module. The key is the module's directory, and each value is an
// argument for the go command in that directory.
func ByModule(dirs []string) map[string][]string {
	modules := map[string][]string{}
	for _, dir := range dirs {
		module := "."
		if rest, ok := strings.CutPrefix(dir+"/", csiModule+"/"); ok {
			module, dir = csiModule, rest
		}
		modules[module] = append(modules[module], "./"+strings.TrimSuffix(dir, "/"))
	}
	return modules
}

// commands returns one command for each module of dirs. The argument goTest starts with "go test" and
// has the flags that all tests share. The entries of env have the form NAME=value.
//
// Only the race detector needs cgo. Without cgo, a test shares the compiled packages of `make build`.
func commands(goTest, env, flags, dirs []string) (all [][]string) {
	if !slices.Contains(flags, "-race") {
		env = append(slices.Clip(env), "CGO_ENABLED=0")
	}
	modules := ByModule(dirs)
	for _, module := range []string{".", csiModule} {
		if args := modules[module]; args != nil {
			all = append(all, slices.Concat([]string{"env"}, env, goTest[:2], []string{"-C", module}, goTest[2:], flags, args))
		}
	}
	return all
}

// exactly returns the pattern for -run or -skip that selects the named tests.
func exactly(tests []string) string { return "^" + strings.Join(tests, "$|^") + "$" }
