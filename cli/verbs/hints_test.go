package verbs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

var (
	// typed matches a command at the start of a text, or after words that introduce a command.
	typed = regexp.MustCompile("(?:^|[#$`\"(] ?|[:;,] |\\b(?:run|then|see|with|and|or|says?|by|read) )clusteradm ([^\n`\"]+)")
	word  = regexp.MustCompile(`^[a-z][a-z_-]*$`)
)

// unknown describes the subcommand or flag in a suggested command line that does not exist. It
// returns "" if all exist.
func unknown(root *cobra.Command, line string) string {
	c := root
	for _, w := range strings.Fields(line) {
		end := strings.TrimRight(w, ".,;:)'") != w
		w = strings.Trim(w, ".,;:()'[]")
		switch name, _, _ := strings.Cut(strings.TrimLeft(w, "-"), "="); {
		case w == "#" || w == "|" || w == ">" || w == "--":
			return ""
		case strings.HasPrefix(w, "--"):
			c.InitDefaultHelpFlag()
			if c.Flag(name) == nil && c.InheritedFlags().Lookup(name) == nil {
				return c.CommandPath() + " has no --" + name
			}
		case c.HasSubCommands() && !word.MatchString(w):
			return "" // a placeholder, so the subcommand is unknown
		case c.HasSubCommands():
			sub, _, err := c.Find([]string{w})
			if err != nil || sub == c {
				return c.CommandPath() + " has no " + w
			}
			c = sub
		}
		if end {
			return ""
		}
	}
	return ""
}

// TestHintsAreCommands checks that every command and flag suggested in messages, help texts and the
// manual exists.
func TestHintsAreCommands(t *testing.T) {
	t.Parallel()
	tree := commandTree()
	if unknown(tree, "volume resize v1 --size 3G") != "" || unknown(tree, "upgrade walk") == "" ||
		unknown(tree, "status --loud") == "" {
		t.Fatal("the test does not tell commands from others")
	}
	seen := 0
	look := func(where, text string) {
		for _, m := range typed.FindAllStringSubmatch(text, -1) {
			seen++
			if why := unknown(tree, m[1]); why != "" {
				t.Errorf("%s: clusteradm %s: %s", where, m[1], why)
			}
		}
	}
	walkSource(t, func(where string, n ast.Node) {
		if l, ok := n.(*ast.BasicLit); ok && l.Kind == token.STRING {
			if s, err := strconv.Unquote(l.Value); err == nil {
				look(where, s)
			}
		}
	}, func(where, line string) {
		// An error message and the heading for a symptom start with the name, but are not commands.
		if !strings.HasPrefix(line, "clusteradm: ") && !strings.HasPrefix(line, "## clusteradm cannot ") {
			look(where, line)
		}
	})
	if seen < 300 {
		t.Errorf("only %d commands found", seen)
	}
}

// walkSource calls code for each literal and each call in the product, and text for each line of
// the documentation.
func walkSource(t *testing.T, code func(where string, n ast.Node), text func(where, line string)) {
	t.Helper()
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "test" || d.Name() == "bin" || len(d.Name()) > 2 && d.Name()[0] == '.'):
			return fs.SkipDir
		case strings.HasSuffix(path, "_test.go"):
		case strings.HasSuffix(path, ".go"):
			set := token.NewFileSet()
			f, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			ast.Inspect(f, func(n ast.Node) bool {
				switch n.(type) {
				case *ast.BasicLit, *ast.CallExpr:
					code(set.Position(n.Pos()).String(), n)
				}
				return true
			})
		case strings.HasSuffix(path, ".md"):
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			for i, l := range strings.Split(string(b), "\n") {
				text(path+":"+strconv.Itoa(i+1), l)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
