package layers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// styleRule is a rule that no linter of `make lint` can express.
type styleRule struct {
	broken func(ast.Node) bool
	exempt func(path string) bool // reports whether the rule does not apply to a file
	advice string
}

// notProduct matches tests, their helpers and the tools of the Makefile.
const notProduct = `_test\.go$|(^|/)[a-z]*test/|^internal/(test|cmd/)`

var styleRules = map[string]styleRule{
	"if": {hidesAssignment, regexp.MustCompile(`^$`).MatchString,
		"the condition does not test what this if statement assigns; move the assignment to its own line"},
	// Package latency doubles the bounds of its buckets.
	"delay": {doublesDelay, regexp.MustCompile(notProduct + `|^internal/(retry|latency)/`).MatchString,
		"this doubles a delay by hand; use retry.Backoff or retry.Delay"},
	"socket": {listensOnUnixSocket, regexp.MustCompile(notProduct + `|^internal/network/sockname/`).MatchString,
		"this listens on a Unix socket by hand; use sockname.Listen or sockname.Replace"},
	"poll": {polls, mayPoll, "this function polls for a condition by hand; use testwait.Until"},
	"path": {namesPath, mayNamePaths, "this client names a path of the API; pass the route's declaration to api.Call"},
}

// mentions reports whether e contains an expression that is written like part.
func mentions(e, part ast.Expr) (found bool) {
	text := types.ExprString(part)
	ast.Inspect(e, func(n ast.Node) bool {
		if x, ok := n.(ast.Expr); ok && types.ExprString(x) == text {
			found = true
		}
		return !found
	})
	return found
}

// hidesAssignment reports whether n is an if statement whose conditions test nothing that it
// assigns. In `a, b = x, y`, which are two assignments, they must test both.
func hidesAssignment(n ast.Node) bool {
	s, ok := n.(*ast.IfStmt)
	if !ok {
		return false
	}
	untested := func(target ast.Expr) bool {
		for branch := s; branch != nil; branch, _ = branch.Else.(*ast.IfStmt) {
			if mentions(branch.Cond, target) {
				return false
			}
		}
		return true
	}
	switch init := s.Init.(type) {
	case *ast.IncDecStmt:
		return untested(init.X)
	case *ast.AssignStmt:
		if init.Tok != token.DEFINE && len(init.Rhs) > 1 {
			return slices.ContainsFunc(init.Lhs, untested)
		}
		return !slices.ContainsFunc(init.Lhs, func(e ast.Expr) bool { return !untested(e) })
	}
	return false
}

// delayWords recognizes durations, because the rules have no type information.
var delayWords = regexp.MustCompile(`(?i:pause|wait|delay|backoff|retry|interval|sleep|timeout)|\btime\.[A-Z]`)

// doublesDelay reports whether n assigns twice its value to a delay, or shifts a delay by a variable.
func doublesDelay(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		_, constant := n.Y.(*ast.BasicLit)
		return n.Op == token.SHL && !constant && delayWords.MatchString(types.ExprString(n.X))
	case *ast.AssignStmt:
		for i := range min(len(n.Lhs), len(n.Rhs)) {
			target, value := types.ExprString(n.Lhs[i]), types.ExprString(n.Rhs[i])
			if n.Tok != token.ASSIGN {
				value = target + " " + strings.TrimSuffix(n.Tok.String(), "=") + " " + value
			}
			if delayWords.MatchString(target+" "+value) && doubles(value, target) {
				return true
			}
		}
	}
	return false
}

// doubles reports whether the expression in text contains twice the variable.
func doubles(text, variable string) bool {
	forms := strings.ReplaceAll(`(^|[^\w.])(2 \* X|X \* 2|X << 1|X \+ X)($|[^\w.])`, "X", regexp.QuoteMeta(variable))
	return strings.Contains(text, variable) && regexp.MustCompile(forms).MatchString(text)
}

// listensOnUnixSocket reports whether n calls a function named Listen with the network "unix".
func listensOnUnixSocket(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	return ok && slices.ContainsFunc(call.Args, func(e ast.Expr) bool {
		literal, ok := e.(*ast.BasicLit)
		return ok && literal.Value == `"unix"` && strings.HasSuffix(types.ExprString(call.Fun), ".Listen")
	})
}

// violations calls report for each place in a file that breaks a rule.
func violations(path string, file *ast.File, report func(rule string, at token.Pos)) {
	for name, rule := range styleRules {
		if rule.exempt(path) {
			continue
		}
		for n := range ast.Preorder(file) {
			if rule.broken(n) {
				report(name, n.Pos())
			}
		}
	}
}

func TestCodeFollowsTheStyleRules(t *testing.T) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	files := 0
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != root && (d.Name()[0] == '.' || d.Name() == "testdata" || d.Name() == "node_modules"):
			return filepath.SkipDir
		case d.IsDir() || filepath.Ext(path) != ".go":
			return nil
		}
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files++
		path = strings.TrimPrefix(path, root+"/")
		violations(path, file, func(rule string, at token.Pos) {
			t.Errorf("%s:%d: %s", path, positions.Position(at).Line, styleRules[rule].advice)
		})
		return nil
	})
	if err != nil || files == 0 {
		t.Fatalf("read %d files: %v", files, err)
	}
}

func TestStyleRules(t *testing.T) {
	for code, want := range map[string]string{
		`if m[k] = old; err != nil {}`:                 "if",
		`if n++; done {}`:                              "if",
		`if _ = f(); done {}`:                          "if",
		`if x := f(); done { g(x) }`:                   "if",
		`if a, b = f(), g(); a {}`:                     "if",
		`if done {} else if s.a = 1; s.b {}`:           "if",
		`if s.a, err = f(); err != nil {}`:             "",
		`if v, ok := m[k]; ok { g(v) }`:                "",
		`if m[k]++; m[k] > 3 {}`:                       "",
		`if x := f(); done {} else if x {}`:            "",
		`wait = min(2*wait, most)`:                     "delay",
		`a, s.pause = b, max(s.pause*2, least)`:        "delay",
		`d = min(d+d, time.Second)`:                    "delay",
		`for pause := first; ; pause *= 2 {}`:          "delay",
		`delay <<= 1`:                                  "delay",
		`sleep(time.Second << n)`:                      "delay",
		`size *= 2`:                                    "",
		`timeout = 2 * heartbeat`:                      "",
		`wait = 12*wait + 2*waiting`:                   "",
		`net.Listen("unix", path)`:                     "socket",
		`new(net.ListenConfig).Listen(ctx, "unix", p)`: "socket",
		`c.Do(ctx, "GET", "/v1/volumes", nil, &l)`:     "path",
		`p := api.PathVolumes + "/" + name`:            "path",
		`api.Get[reply](ctx, c, pathKill)`:             "path",
		`api.Call(ctx, c, api.RouteGetStatus, q)`:      "",
		`NodeRoute[Q, R]("GET", "/v1/cluster/x", w)`:   "",
		`net.Listen("tcp", address)`:                   "",
		`net.Dial("unix", path)`:                       "",
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func f() { "+code+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		violations("node/p/p.go", file, func(rule string, _ token.Pos) { got += rule })
		if got != want {
			t.Errorf("%s breaks the rule %q, want %q", code, got, want)
		}
	}
}
