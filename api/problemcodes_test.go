package api

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestProblemCodes checks that every problem code is unique, has the form kind.kebab-case, and has
// the doc comment from which the manual's reference is generated.
func TestProblemCodes(t *testing.T) {
	t.Parallel()
	form := regexp.MustCompile(`^"[a-z0-9]+(-[a-z0-9]+)*\.[a-z0-9]+(-[a-z0-9]+)*"$`)
	files, err := filepath.Glob("problemcodes*.go")
	if err != nil {
		t.Fatal(err)
	}
	declared := map[string]string{} // constant names by value
	for _, path := range files {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range file.Decls {
			group, ok := d.(*ast.GenDecl)
			if !ok || group.Tok != token.CONST {
				continue
			}
			for _, s := range group.Specs {
				spec := s.(*ast.ValueSpec)
				name, value := spec.Names[0].Name, spec.Values[0].(*ast.BasicLit).Value
				if !form.MatchString(value) {
					t.Errorf("%s: %s does not have the form kind.kebab-case", name, value)
				}
				if other := declared[value]; other != "" {
					t.Errorf("%s and %s are both %s", other, name, value)
				}
				declared[value] = name
				doc := spec.Doc
				if doc == nil {
					doc = group.Doc
				}
				if text := strings.Join(strings.Fields(doc.Text()), " "); !strings.HasPrefix(text, name+" means that ") {
					t.Errorf("the doc comment of %s must start with %q", name, name+" means that")
				}
			}
		}
	}
	if len(declared) == 0 {
		t.Error("found no problem codes")
	}
}
