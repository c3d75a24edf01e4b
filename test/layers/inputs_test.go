package layers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const (
	statusPackage = "node/core/status"
	// inputsFile has the constructors of the input types, and viewFile builds the complete view.
	inputsFile = statusPackage + "/inputs.go"
	viewFile   = "node/control/view.go"
)

// partialInputs returns the places where a file creates a status.View or an input type of that package by itself.
// A zero View is allowed, because a function needs one to return with an error.
func partialInputs(name string, file *ast.File) (out []string) {
	typeName := func(e ast.Expr) string {
		if e == nil {
			return ""
		}
		n, qualified := strings.CutPrefix(types.ExprString(e), "status.")
		if !token.IsIdentifier(n) || !qualified && path.Dir(name) != statusPackage {
			return ""
		}
		return n
	}
	isInput := func(e ast.Expr) bool { return name != inputsFile && strings.HasSuffix(typeName(e), "Input") }
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CompositeLit:
			if isInput(n.Type) || typeName(n.Type) == "View" && len(n.Elts) > 0 && name != viewFile {
				out = append(out, "a literal of "+typeName(n.Type))
			}
		case *ast.ValueSpec:
			if isInput(n.Type) {
				out = append(out, "a zero "+typeName(n.Type))
			}
		case *ast.CallExpr:
			if types.ExprString(n.Fun) == "new" && (isInput(n.Args[0]) || typeName(n.Args[0]) == "View") {
				out = append(out, "a new "+typeName(n.Args[0]))
			}
		}
		return true
	})
	return out
}

// A field that a caller omits would read as empty, for example as "no node is running".
func TestInputsOfDecisionsAreComplete(t *testing.T) {
	t.Parallel()
	for name, file := range nodeFiles(t) {
		for _, found := range partialInputs(name, file) {
			t.Errorf("%s creates %s: call a constructor of %s, or pass a part of the complete view", name, found, inputsFile)
		}
	}
}

func TestPartialInputsAreFound(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]int{
		"_ = &status.View{Leases: l}":      1,
		"_ = status.NodeInput{Members: m}": 1,
		"var p status.ReplicaInput":        1,
		"_ = new(status.View)":             1,
		"var p *status.ReplicaInput":       0,
		"_ = status.NewLeaseInput(l)":      0,
		"_ = control.View{Node: n}":        0,
	} {
		if got := partialInputs("node/feature/a/a.go", parseText(t, "package a; func f() { "+code+" }")); len(got) != want {
			t.Errorf("%s: found %q, want %d", code, got, want)
		}
	}
}

// nodeFiles returns the files below node/ that are not tests, by their path in the repository.
func nodeFiles(t *testing.T) map[string]*ast.File {
	t.Helper()
	dir, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	root, files := os.DirFS(dir), map[string]*ast.File{}
	err = fs.WalkDir(root, "node", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(root, name)
		if err == nil {
			files[name], err = parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func parseText(t *testing.T, text string) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", text, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return file
}
