package testlist

import (
	"go/ast"
	"slices"
)

// addMentions records the names that the functions and variables of a declaration mention. A method
// has the key ".Name", and a name of another package has the form "package.Name".
func (p *Package) addMentions(decl ast.Decl) {
	record := func(key string, body ast.Node) {
		ast.Inspect(body, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				p.mentions[key] = append(p.mentions[key], n.Name)
			case *ast.SelectorExpr:
				p.mentions[key] = append(p.mentions[key], "."+n.Sel.Name)
				if x, ok := n.X.(*ast.Ident); ok {
					p.mentions[key] = append(p.mentions[key], x.Name+"."+n.Sel.Name)
				}
			}
			return true
		})
	}
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv != nil {
			record("."+decl.Name.Name, decl)
		} else {
			record(decl.Name.Name, decl)
		}
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			if value, ok := spec.(*ast.ValueSpec); ok {
				for _, name := range value.Names {
					record(name.Name, value)
				}
			}
		}
	}
}

// Using returns the members of Funcs that mention one of the given names, such as "testproc.Soak",
// directly or through functions, methods and variables of the package's test files. It compares names
// and not types, so it may return a test too many, but it omits none.
func (p Package) Using(names ...string) []string {
	using := map[string]bool{}
	for _, name := range names {
		using[name] = true
	}
	for before := 0; len(using) > before; {
		before = len(using)
		for key, mentioned := range p.mentions {
			if !using[key] && slices.ContainsFunc(mentioned, func(name string) bool { return using[name] }) {
				using[key] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(p.Funcs), func(name string) bool { return !using[name] })
}
