package apigen

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strconv"
	"strings"
)

// source holds the facts about package api that reflection does not provide.
type source struct {
	docs      map[string]string   // comments, by "Type" and "Type.Field"
	enums     map[string][]string // the values of the string constants of each type
	constants []constant          // the exported untyped string constants
}

type constant struct{ name, value, doc string }

// readSource parses the Go files in dir.
func readSource(dir string) (*source, error) {
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return nil, fmt.Errorf("list the files of package api: %w", err)
	}
	s := &source{docs: map[string]string{}, enums: map[string][]string{}}
	var specs []*ast.ValueSpec
	values := map[string]ast.Expr{}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return nil, fmt.Errorf("parse package api: %w", err)
		}
		for _, decl := range file.Decls {
			group, ok := decl.(*ast.GenDecl)
			if !ok {
				continue
			}
			for _, spec := range group.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					s.addType(spec, cmp.Or(spec.Doc, group.Doc))
				case *ast.ValueSpec:
					if group.Tok == token.CONST && len(spec.Values) == 1 {
						spec.Doc = cmp.Or(spec.Doc, spec.Comment, group.Doc)
						specs, values[spec.Names[0].Name] = append(specs, spec), spec.Values[0]
					}
				}
			}
		}
	}
	for _, spec := range specs {
		value, ok := stringValue(spec.Values[0], values)
		if !ok || !spec.Names[0].IsExported() {
			continue
		}
		if typ, typed := spec.Type.(*ast.Ident); typed {
			s.enums[typ.Name] = append(s.enums[typ.Name], value)
		} else {
			s.constants = append(s.constants, constant{spec.Names[0].Name, value, text(spec.Doc)})
		}
	}
	return s, nil
}

func (s *source) addType(spec *ast.TypeSpec, doc *ast.CommentGroup) {
	s.docs[spec.Name.Name] = text(doc)
	if body, ok := spec.Type.(*ast.StructType); ok {
		for _, field := range body.Fields.List {
			for _, name := range field.Names {
				s.docs[spec.Name.Name+"."+name.Name] = text(cmp.Or(field.Doc, field.Comment))
			}
		}
	}
}

func text(comment *ast.CommentGroup) string { return strings.TrimSpace(comment.Text()) }

// stringValue evaluates a constant that consists of string literals, other constants and "+".
func stringValue(e ast.Expr, values map[string]ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		value, err := strconv.Unquote(e.Value)
		return value, err == nil && e.Kind == token.STRING
	case *ast.Ident:
		return stringValue(values[e.Name], values)
	case *ast.BinaryExpr:
		left, leftOK := stringValue(e.X, values)
		right, rightOK := stringValue(e.Y, values)
		return left + right, leftOK && rightOK && e.Op == token.ADD
	}
	return "", false
}
