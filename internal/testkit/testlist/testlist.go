// Package testlist finds the tests and fuzz targets of Go packages. It reads the source files,
// because `go test -list` would link a test binary for every package.
package testlist

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
)

// Package is a package that has at least one function for `go test` to run.
type Package struct {
	ImportPath string
	Dir        string   // Dir is an absolute path.
	Funcs      []string // Funcs names the tests, fuzz targets and examples, in source order.

	mentions map[string][]string // the names that each declaration of the test files mentions
}

// runnable matches the names of the functions that `go test -run` can select, and TestMain.
var runnable = regexp.MustCompile(`^(Test|Fuzz|Example)($|\P{Ll})`)

// Find returns the packages that match the patterns with the given build tags. It runs the go
// command in dir, or in the current directory if dir is empty.
func Find(dir, tags string, patterns ...string) ([]Package, error) {
	args := []string{"list", "-find", "-tags", tags, "-json=ImportPath,Dir,TestGoFiles,XTestGoFiles"}
	list := exec.Command("go", append(args, patterns...)...)
	var stderr bytes.Buffer
	list.Dir, list.Stderr = dir, &stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w: %s", err, &stderr)
	}
	var found []Package
	for in := json.NewDecoder(bytes.NewReader(out)); in.More(); {
		var p struct {
			Package
			TestGoFiles, XTestGoFiles []string
		}
		if err := in.Decode(&p); err != nil {
			return nil, fmt.Errorf("read the output of go list: %w", err)
		}
		p.mentions = map[string][]string{}
		for _, name := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			for _, decl := range file.Decls {
				p.addMentions(decl)
				fn, ok := decl.(*ast.FuncDecl)
				if ok && fn.Recv == nil && fn.Name.Name != "TestMain" && runnable.MatchString(fn.Name.Name) {
					p.Funcs = append(p.Funcs, fn.Name.Name)
				}
			}
		}
		if len(p.Funcs) > 0 {
			found = append(found, p.Package)
		}
	}
	return found, nil
}
