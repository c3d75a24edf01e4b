package verbs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io"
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
	// normally supplied by package cli
	faces := []CompatCommand{{Name: "iscsiadm", Main: func(string, []string, io.Reader, io.Writer, io.Writer) int { return 0 }}}
	tree := newApp("clusteradm", IO{In: strings.NewReader(""), Out: io.Discard, Err: io.Discard, CompatCommands: faces}).root()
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
				if l, ok := n.(*ast.BasicLit); ok && l.Kind == token.STRING {
					if s, err := strconv.Unquote(l.Value); err == nil {
						look(set.Position(l.Pos()).String(), s)
					}
				}
				return true
			})
		case strings.HasSuffix(path, ".md"):
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			for i, l := range strings.Split(string(b), "\n") {
				// An error message and the heading for a symptom start with the name, but are not commands.
				if !strings.HasPrefix(l, "clusteradm: ") && !strings.HasPrefix(l, "## clusteradm cannot ") {
					look(path+":"+strconv.Itoa(i+1), l)
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if seen < 300 {
		t.Errorf("only %d commands found", seen)
	}
}
