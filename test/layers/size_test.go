package layers

import (
	"go/ast"
	"go/types"
	"maps"
	"path"
	"strings"
	"testing"
)

// maxMethods is the largest number of methods that a type below node/ may declare. A larger type knows about several
// subjects, and each of its methods can reach the state of all of them.
const maxMethods = 100

// oversized returns the types that declare more than limit methods in the files, as DIRECTORY.TYPE with their number.
func oversized(files map[string]*ast.File, limit int) map[string]int {
	methods := map[string]int{}
	for name, file := range files {
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil {
				receiver, _, _ := strings.Cut(strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*"), "[")
				methods[path.Dir(name)+"."+receiver]++
			}
		}
	}
	maps.DeleteFunc(methods, func(_ string, n int) bool { return n <= limit })
	return methods
}

func TestNoTypeOfNodeHasTooManyMethods(t *testing.T) {
	t.Parallel()
	for name, n := range oversized(nodeFiles(t), maxMethods) {
		t.Errorf("%s has %d methods, but the limit is %d: split it by subject", name, n, maxMethods)
	}
}

func TestMethodsAreCountedAcrossFilesAndReceivers(t *testing.T) {
	t.Parallel()
	got := oversized(map[string]*ast.File{
		"a/x.go": parseText(t, "package a; func (T[K]) f() {}; func (*U) f() {}; func f() {}"),
		"a/y.go": parseText(t, "package a; func (t *T[K]) g() {}"),
		"b/x.go": parseText(t, "package b; func (U) f() {}"),
	}, 1)
	if want := map[string]int{"a.T": 2}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
