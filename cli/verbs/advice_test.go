package verbs

import (
	"fmt"
	"go/ast"
	"go/types"
	"io"
	"maps"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// hostileNames mean something to a shell, to a terminal, to the parser of flags or to advice.Parse.
var hostileNames = []string{"x;marker", "$(marker)`marker`$HOME", `it's "a" \`, "a b|c&d>e<f", "*", "~", "#", "{a,b}!", "a,", "a, b; c",
	"--force", "-y", "a\nmarker\n", "\x1b[2J\t%s\u202e"}

var (
	anyVerb  = regexp.MustCompile(`%[0-9.]*[a-z]`)
	capitals = regexp.MustCompile(`\b[A-Z]{2,}\b`)
)

// commandTree returns the commands of clusteradm.
func commandTree() *cobra.Command {
	// normally supplied by package cli
	faces := []CompatCommand{{Name: "iscsiadm", Main: func(string, []string, io.Reader, io.Writer, io.Writer) int { return 0 }}}
	return newApp("clusteradm", IO{In: strings.NewReader(""), Out: io.Discard, Err: io.Discard, CompatCommands: faces}).root()
}

// interpret returns the action that clusteradm performs for args.
func interpret(tree *cobra.Command, args []string) (a advice.Action, c *cobra.Command, err error) {
	c, args, err = tree.Find(args)
	if err != nil {
		return a, nil, err
	}
	c.InitDefaultHelpFlag()
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.AddFlagSet(c.Flags())
	flags.AddFlagSet(c.InheritedFlags())
	a = advice.Action{Name: strings.TrimPrefix(strings.TrimPrefix(c.CommandPath(), "clusteradm"), " "), Flags: map[string]string{}}
	err = flags.ParseAll(args, func(f *pflag.Flag, value string) error {
		if slices.Contains(args, "-"+f.Shorthand) && !slices.Contains(args, "--"+f.Name) {
			a.Flags[f.Shorthand] = value
		} else {
			a.Flags[f.Name] = value
		}
		return nil
	})
	a.Args = flags.Args()
	return a, c, err
}

func sameAction(a, b advice.Action) bool {
	return a.Name == b.Name && slices.Equal(a.Args, b.Args) && maps.Equal(a.Flags, b.Flags)
}

// checkParsed compares the action that the API derives from a text with what clusteradm does.
func checkParsed(t *testing.T, where, text string, want advice.Action) {
	t.Helper()
	got, ok := advice.Parse(text)
	if !ok || !sameAction(got, want) {
		t.Errorf("%s: %s has the action %+v, want %+v; see internal/text/advice/grammar.go", where, text, got, want)
	}
	for _, w := range slices.Concat(got.Args, slices.Collect(maps.Values(got.Flags))) {
		if w == strings.ToUpper(w) && capitals.MatchString(w) && !slices.Contains(got.Placeholders, w) {
			t.Errorf("%s: add the placeholder %s to internal/text/advice/grammar.go", where, w)
		}
	}
}

// shellWords returns the words that a real shell makes of each line.
func shellWords(t *testing.T, lines []string) (words [][]string) {
	t.Helper()
	sh := exec.CommandContext(t.Context(), "sh", "-e")
	sh.Dir = t.TempDir()
	sh.Stdin = strings.NewReader(`marker() { echo executed; }; words() { printf '%s\0' "$@"; printf '\1'; }` +
		"\nwords " + strings.Join(lines, "\nwords ") + "\n")
	out, err := sh.CombinedOutput()
	for line := range strings.SplitSeq(strings.TrimSuffix(string(out), "\x00\x01"), "\x00\x01") {
		words = append(words, strings.Split(line, "\x00"))
	}
	if err != nil || len(words) != len(lines) {
		t.Fatalf("the shell read %d of %d commands: %v: %q", len(words), len(lines), err, words[len(words)-1])
	}
	return words
}

// template is the template of a call of advice.Run or advice.Shell.
type template struct {
	text string
	ours bool // the function is Run
}

// fill returns the command with a name for each text value, and the words that it stands for.
func (x template) fill(name string) (line string, words []string) {
	var values []any
	for _, verb := range anyVerb.FindAllString(x.text, -1) {
		switch {
		case verb == "%s" || verb == "%v":
			values = append(values, name)
		case strings.HasSuffix(verb, "s"): // the start of a UUID
			values = append(values, "0123abcd")
		default:
			values = append(values, 7)
		}
	}
	words = strings.Split(fmt.Sprintf(strings.ReplaceAll(x.text, " ", "\x00"), values...), "\x00")
	if x.ours {
		return advice.Run(x.text, values...), words
	}
	return advice.Shell(x.text, values...), words
}

// completions returns the templates in which the names of commands replace the values that stand
// for such names, as in "lun %s %s". It returns only those that clusteradm accepts.
func (x template) completions(tree, c *cobra.Command) (all []template) {
	depth := strings.Count(c.CommandPath(), " ")
	words := strings.Fields(x.text)
	if !c.HasSubCommands() || depth == len(words) || strings.HasPrefix(words[depth], "-") {
		_, args := x.fill("name")
		a, found, err := interpret(tree, args)
		// The check of the number of operands does not apply to the help, or to the start of a command.
		if err != nil || found != c || a.Flags["help"] == "" && c.ValidateArgs(a.Args) != nil &&
			strings.Contains(c.ValidateArgs(a.Args).Error(), "too many") {
			return nil
		}
		return []template{x}
	}
	for _, sub := range c.Commands() {
		next := slices.Clone(words)
		next[depth] = sub.Name()
		if words[depth] != sub.Name() && words[depth] != "%s" {
			continue
		}
		all = append(all, template{strings.Join(next, " "), true}.completions(tree, sub)...)
		if words[depth] == "%s" && sub.HasSubCommands() && strings.HasPrefix(x.text, "%s") {
			for _, leaf := range sub.Commands() { // the first value can be a whole name
				next[depth] = sub.Name() + " " + leaf.Name()
				all = append(all, template{strings.Join(next, " "), true}.completions(tree, leaf)...)
			}
		}
	}
	return all
}

// TestAdviceSurvivesTheShell finds every template of a suggested command in the source, and fills
// it with hostile names. A real shell and clusteradm's parser must read the printed command as the
// intended arguments, and the action in the API must have the same arguments.
func TestAdviceSurvivesTheShell(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	tree := commandTree()
	templates := map[template]string{}
	walkSource(t, func(where string, n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok || !slices.Contains([]string{"advice.Run", "advice.Shell"}, types.ExprString(call.Fun)) {
			return
		}
		text, err := strconv.Unquote(call.Args[0].(*ast.BasicLit).Value)
		if err != nil {
			t.Fatalf("%s: %v", where, err)
		}
		text = strings.ReplaceAll(text, "--%s", "--mariadb") // the flag for a type of resource
		all := []template{{text, types.ExprString(call.Fun) == "advice.Run"}}
		if all[0].ours {
			if all = all[0].completions(tree, tree); all == nil {
				t.Errorf("%s: clusteradm does not accept %s", where, text)
			}
		}
		for _, x := range all {
			templates[x] = where
		}
	}, func(string, string) {})
	if len(templates) < 200 {
		t.Fatalf("only %d templates found", len(templates))
	}
	all := slices.Collect(maps.Keys(templates))
	t.Logf("%d templates, %d names", len(all), len(hostileNames))
	for _, name := range hostileNames {
		lines := make([]string, len(all))
		for i, x := range all {
			lines[i], _ = x.fill(name)
		}
		for i, words := range shellWords(t, lines) {
			where := templates[all[i]]
			if printable.Line(lines[i]) != lines[i] {
				t.Errorf("%s: %q is not printable", where, lines[i])
			}
			if got, want := understood(tree, all[i], name, words); !reflect.DeepEqual(got, want) {
				t.Errorf("%s: %s is read as %+v, want %+v", where, lines[i], got, want)
			} else if all[i].ours && want.Name != "" {
				checkParsed(t, where, lines[i], want)
			}
		}
	}
}

// understood returns what a program makes of the words from the shell, and what it makes of the
// template with a harmless name, which is then replaced with the hostile one.
func understood(tree *cobra.Command, x template, name string, words []string) (got, want advice.Action) {
	const harmless = "harmless"
	_, intended := x.fill(harmless)
	got.Args, want.Args = words, intended
	if x.ours {
		got, _, _ = interpret(tree, words[1:]) // an error leaves out arguments
		want, _, _ = interpret(tree, intended)
	}
	for i, w := range want.Args {
		if !x.ours && strings.HasPrefix(w, harmless) && name[0] == '-' {
			w = "./" + w
		}
		want.Args[i] = strings.ReplaceAll(w, harmless, name)
	}
	for flag, w := range want.Flags {
		want.Flags[flag] = strings.ReplaceAll(w, harmless, name)
	}
	return got, want
}

// TestConstantAdviceHasItsAction checks the actions of the advice that contains no value.
func TestConstantAdviceHasItsAction(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	tree := commandTree()
	walkSource(t, func(where string, n ast.Node) {
		l, ok := n.(*ast.BasicLit)
		if !ok {
			return
		}
		text, _ := strconv.Unquote(l.Value) // a number has no text
		if _, ok := advice.Parse(text); !ok || strings.ContainsAny(text, "'%") {
			return
		}
		command, _, _ := strings.Cut(strings.ReplaceAll(text, "; ", ", "), ", ")
		want, c, err := interpret(tree, strings.Fields(strings.TrimPrefix(command, "run "))[1:])
		if err == nil && c.ValidateArgs(want.Args) != nil && strings.Contains(c.ValidateArgs(want.Args).Error(), "too many") {
			err = c.ValidateArgs(want.Args)
		}
		if err != nil {
			t.Errorf("%s: %s: %v", where, command, err)
			return
		}
		checkParsed(t, where, text, want)
	}, func(string, string) {})
}

// A program may run an action that has no placeholders, so an example must not pass for a value.
func TestAdviceForAMissingSizeHasAPlaceholder(t *testing.T) {
	t.Parallel()
	got := newFake(t, nil).run(t, "", "volume", "create", "v1")
	if !strings.Contains(fmt.Sprint(got), "volume create v1 --size SIZE") {
		t.Errorf("%+v", got)
	}
}
