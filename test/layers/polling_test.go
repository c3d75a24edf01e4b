package layers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var testCode = regexp.MustCompile(notProduct)

// mayPoll reports whether the file may have a polling function of its own. The faults of
// test/gray must begin and end on time, and have no limit after which a test fails.
func mayPoll(path string) bool {
	return !testCode.MatchString(path) || strings.HasPrefix(path, "internal/testkit/testwait/") ||
		path == "test/gray/faults_test.go"
}

var conditionType = regexp.MustCompile(`^func\(.*\) .*\b(bool|error|string)\b`)

// isCondition reports whether a parameter of this type can be a condition. A function that takes a
// context is a request, which a test may repeat to create load.
func isCondition(parameterType string) bool {
	return conditionType.MatchString(parameterType) && !strings.Contains(parameterType, "context.Context")
}

// polls reports whether n is a function that calls a condition parameter in a loop that sleeps.
func polls(n ast.Node) bool {
	var signature *ast.FuncType
	switch f := n.(type) {
	case *ast.FuncDecl:
		signature = f.Type
	case *ast.FuncLit:
		signature = f.Type
	default:
		return false
	}
	var conditions []string
	for _, parameter := range signature.Params.List {
		if isCondition(types.ExprString(parameter.Type)) {
			for _, name := range parameter.Names {
				conditions = append(conditions, name.Name)
			}
		}
	}
	if len(conditions) == 0 {
		return false
	}
	for loop := range ast.Preorder(n) {
		switch loop.(type) {
		case *ast.ForStmt, *ast.RangeStmt:
			if callsAny(loop, conditions...) && callsAny(loop, "time.Sleep", "time.After", "time.Tick") {
				return true
			}
		}
	}
	return false
}

// callsAny reports whether n contains a call of one of the functions.
func callsAny(n ast.Node, functions ...string) bool {
	for part := range ast.Preorder(n) {
		if call, ok := part.(*ast.CallExpr); ok && slices.Contains(functions, types.ExprString(call.Fun)) {
			return true
		}
	}
	return false
}

func TestPollingFunctionsAreRefused(t *testing.T) {
	const eventually = `func f(ok func() bool) { for !ok() { time.Sleep(d) } }`
	for _, c := range []struct {
		path, code string
		refused    bool
	}{
		{"p/p_test.go", eventually, true},
		{"test/lab/lab.go", eventually, true},
		{"dlm/dlmtest/p.go", eventually, true},
		{"internal/testkit/testwait/wait.go", eventually, false},
		{"node/p/p.go", eventually, false},
		{"p_test.go", `func (r *rig) f(try func() error) { for ; try() != nil; time.Sleep(d) {} }`, true},
		{"p_test.go", `var f = func(ok func(S) (bool, string)) { for range 9 { ok(s); <-time.After(d) } }`, true},
		{"p_test.go", `func f(ok func() bool) { for !ok() { step() }; time.Sleep(d) }`, false},
		{"p_test.go", `func f(ok func() bool) { for !done() { time.Sleep(d) }; ok() }`, false},
		{"p_test.go", `func f(each func()) { for { each(); time.Sleep(d) } }`, false},
		{"p_test.go", `func f(load func(context.Context) error) { for { load(ctx); time.Sleep(d) } }`, false},
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; "+c.code, 0)
		if err != nil {
			t.Fatal(err)
		}
		refused := false
		violations(c.path, file, func(rule string, _ token.Pos) { refused = refused || rule == "poll" })
		if refused != c.refused {
			t.Errorf("%s in %s: refused is %v, want %v", c.code, c.path, refused, c.refused)
		}
	}
}
