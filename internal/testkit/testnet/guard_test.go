package testnet

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	filterProgram = regexp.MustCompile(`^(\S*/)?(nft|tc)$`)
	filterScript  = regexp.MustCompile(`(^|[;&|(\n])\s*(nft|tc) `)
)

// filterCommands returns the lines on which a Go file runs nft or tc on the host. Such a command is a
// list of words that names the program, or that passes a script with the program to a shell. A command
// for a guest is a single string, so it does not count. Neither do the arguments of testproc.Need.
func filterCommands(t *testing.T, name string, source []byte) (lines []int) {
	mentions := func(s string) bool { return bytes.Contains(source, []byte(s)) }
	if !slices.ContainsFunc([]string{"nft", "tc ", `tc"`, "tc`"}, mentions) { // parsing every file would take seconds
		return nil
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		var list []ast.Expr
		switch n := n.(type) {
		case *ast.CompositeLit:
			list = n.Elts
		case *ast.CallExpr:
			if f, ok := n.Fun.(*ast.SelectorExpr); !ok || f.Sel.Name != "Need" {
				list = n.Args
			}
		}
		shell := false
		for _, e := range list {
			word := literalText(e)
			if filterProgram.MatchString(word) || shell && filterScript.MatchString(word) {
				lines = append(lines, files.Position(e.Pos()).Line)
			}
			shell = shell || word == "sh" || word == "bash"
		}
		return true
	})
	return lines
}

// literalText returns the text of a string literal or of a concatenation, with "?" for other operands.
func literalText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value) // a number has no text
		return text
	case *ast.BinaryExpr:
		return literalText(e.X) + literalText(e.Y)
	}
	return "?"
}

func TestFilterCommands(t *testing.T) {
	for statement, want := range map[string]int{
		`node.Run("nft", rule)`:                           1,
		`run(append([]string{"nft"}, args...))`:           1,
		`exec.Command("/sbin/tc", "qdisc")`:               1,
		`node.Run("sh", "-c", "cd "+dir+"; tc qdisc")`:    1,
		`node.Run("sh", "-c", "echo etc tc is missing")`:  0,
		`guest.MustRun("tc qdisc del dev eth0 root")`:     0,
		`testproc.Need(t, "nft")`:                         0,
		`for _, tc := range cases { run(tc, "log-tc") } `: 0,
	} {
		if got := filterCommands(t, "x.go", []byte("package x\nfunc f() { "+statement+" }")); len(got) != want {
			t.Errorf("%s: found %d commands, want %d", statement, len(got), want)
		}
	}
}

// TestOnlyThisPackageInjectsLinkFaults refuses nft and tc commands in the test code of both modules.
func TestOnlyThisPackageInjectsLinkFaults(t *testing.T) {
	root, checked := os.DirFS("../../.."), 0
	err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (d.Name()[0] == '.' || d.Name() == "node_modules" || name == "internal/testkit/testnet"):
			return fs.SkipDir
		case path.Ext(name) != ".go" || !strings.Contains(name, "test"):
			return nil
		}
		source, err := fs.ReadFile(root, name)
		for _, line := range filterCommands(t, name, source) {
			t.Errorf("%s:%d runs nft or tc; inject the fault with internal/testkit/testnet", name, line)
		}
		checked++
		return err
	})
	if err != nil || checked == 0 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}
