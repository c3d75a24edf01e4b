package verbs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// allCommands returns the commands below c by their names.
func allCommands(c *cobra.Command) map[string]*cobra.Command {
	all := map[string]*cobra.Command{}
	for _, sub := range c.Commands() {
		all[commandName(sub)] = sub
		for name, below := range allCommands(sub) {
			all[name] = below
		}
	}
	return all
}

// nativeVerbs returns the visible commands that have no subcommands. It omits those with the options and
// the help of another tool, such as the commands of LVM2.
func nativeVerbs() map[string]*cobra.Command {
	all := allCommands(commandTree())
	for name, c := range all {
		if c.HasSubCommands() || c.DisableFlagParsing || c.Hidden || c.Parent().Hidden {
			delete(all, name)
		}
	}
	return all
}

// checkExemptions fails if a table names a command that does not exist.
func checkExemptions[T any](t *testing.T, table map[string]T) {
	t.Helper()
	all := allCommands(commandTree())
	for name := range table {
		if all[name] == nil {
			t.Errorf("%q is not a command", name)
		}
	}
}

func TestLongListsOfCommandsAreGrouped(t *testing.T) {
	t.Parallel()
	const longestList = 16
	root := commandTree()
	root.InitDefaultHelpCmd()
	all := allCommands(root)
	all[""] = root
	for name, c := range all {
		for _, sub := range c.Commands() {
			if len(c.Commands()) > longestList && sub.GroupID == "" && !sub.Hidden && !sub.DisableFlagParsing {
				t.Errorf("add %s to helpGroups", commandName(sub))
			}
		}
		for _, g := range helpGroups[name] {
			for verb := range strings.FieldsSeq(g.commands) {
				if all[strings.TrimSpace(name+" "+verb)] == nil {
					t.Errorf("the group %q has the unknown command %s", g.title, verb)
				}
			}
		}
	}
	help := newFake(t, nil).run(t, "", "--help").out
	if !regexp.MustCompile(`(?s)\nDaily work:\n  status .*\n  volume .*\n  qdisk `).MatchString(help) ||
		strings.Contains(help, "Additional Commands") {
		t.Errorf("the help does not begin with the daily commands:\n%s", help)
	}
}

func TestSynonymsOfVerbs(t *testing.T) {
	t.Parallel()
	checkExemptions(t, withoutSynonyms)
	root := commandTree()
	for name, c := range allCommands(root) {
		for _, row := range verbSynonyms {
			for _, word := range row {
				if !slices.Contains(row, c.Name()) || word == c.Name() {
					continue
				}
				guess := strings.TrimSuffix(name, c.Name()) + word
				got, _, _ := root.Find(strings.Fields(guess))
				// Release 0.1.0 gave "lock ls" to "lock spaces".
				if want := withoutSynonyms[name] == "" && guess != "lock ls"; (got == c) != want {
					t.Errorf("%q runs %q; should it run %q: %v", guess, commandName(got), name, want)
				}
			}
		}
	}
	for _, guess := range []string{"fs set", "fs change", "sbd add", "qdisk add", "pv add", "vg add", "host token add", "host token rm"} {
		if got := newFake(t, nil).run(t, "", strings.Fields(guess)...); got.code != 2 || !strings.Contains(got.err, "unknown command") {
			t.Errorf("%s: %+v", guess, got)
		}
	}
}

// flagKind returns the kind of value that a flag takes.
func flagKind(f *pflag.Flag) string {
	switch kind := f.Value.Type(); kind {
	case "bool", "boolfunc":
		return "switch"
	case "int", "int64":
		return "int"
	case "duration":
		return kind
	}
	return "text"
}

func TestAFlagMeansTheSameEverywhere(t *testing.T) {
	t.Parallel()
	// These released flags differ from the others of their name.
	released := map[string]string{
		"lock run --wait": "duration", "node drain --wait": "duration", "upgrade restart-workers --wait": "duration", // alias --max-wait
		"audit --since": "text", "snapshot serve --since": "text", // a point in time, and a snapshot
	}
	kinds := map[string]string{"wait": "switch", "since": "duration"}
	for name, c := range nativeVerbs() {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			where, kind := name+" --"+f.Name, flagKind(f)
			if !regexp.MustCompile(`^[a-z][a-z0-9]*(-[a-z]+)*$`).MatchString(f.Name) || f.Usage == "" {
				t.Errorf("%s needs a name in lower case with hyphens, and a description", where)
			}
			if kinds[f.Name] == "" && released[where] == "" {
				kinds[f.Name] = kind
			}
			if kind != kinds[f.Name] && kind != released[where] {
				t.Errorf("%s takes a %s, but another command's --%s takes a %s", where, kind, f.Name, kinds[f.Name])
			}
			if slices.Contains([]string{"size", "rate"}, f.Name) && f.Value.Type() != "SIZE" {
				t.Errorf("%s must be a sizeFlag", where)
			}
			if regexp.MustCompile(`^(int(8|16|32)|uint\d*|float\d+|count|(int|duration)Slice)$`).MatchString(f.Value.Type()) {
				t.Errorf("%s has a type that useSharedParsers does not handle", where)
			}
		})
		flags := c.Flags()
		if isSwitch(flags.Lookup("wait")) != isSwitch(flags.Lookup("no-wait")) {
			t.Errorf("%s accepts only one of --wait and --no-wait", name)
		}
		for _, s := range flagSynonyms {
			if f := flags.Lookup(s.flag); f != nil && (s.only == nil || s.only(f)) && flags.Lookup(s.synonym) != f {
				t.Errorf("%s: --%s is not the same as --%s", name, s.synonym, s.flag)
			}
		}
	}
}

func TestEveryFlagUsesTheSharedParsers(t *testing.T) {
	t.Parallel()
	for _, form := range []struct{ kind, text, want string }{{"duration", "1W 1.5d", "204h0m0s"},
		{"int", "09", "9"}, {"int", "010", "10"}, {"int", "0_10", "10"}, {"int", "0x10", "16"}} {
		commands := nativeVerbs() // some flags can be set only once
		commands[""] = commandTree()
		for name, c := range commands {
			c.LocalFlags().VisitAll(func(f *pflag.Flag) {
				if flagKind(f) != form.kind {
					return
				}
				if err := f.Value.Set(form.text); err != nil || f.Value.String() != form.want {
					t.Errorf("%s --%s %s is %s, %v", name, f.Name, form.text, f.Value, err)
				}
			})
		}
	}
	ownParser := regexp.MustCompile(`time\.ParseDuration|strconv\.(Atoi|ParseInt|ParseUint)`)
	for name, text := range sources(t, "*.go") {
		if call := ownParser.FindString(text); call != "" && name != "flagvalues.go" {
			t.Errorf("%s calls %s instead of package quantity", name, call)
		}
	}
}

// sources returns the text of the files that match a pattern, except for tests.
func sources(t *testing.T, pattern string) map[string]string {
	t.Helper()
	names, err := filepath.Glob(pattern)
	if err != nil || len(names) == 0 {
		t.Fatalf("no file matches %s: %v", pattern, err)
	}
	texts := map[string]string{}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		texts[name] = string(text)
	}
	return texts
}

func TestSpellingsOfFlags(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		line, field string
		want        any
		warning     string
	}{
		{"token create --valid 1d", "ttl_ns", 86400e9, ""},
		{"token create --ttl 3M", "ttl_ns", 180e9, "M means minutes"},
		{"token create --uses 010", "uses", 10.0, "is read as 10, but"},
		{"token create --uses 07", "uses", 7.0, ""},
		{"token create --uses 0x10", "uses", 16.0, ""},
		{"volume create v1 --size 1M --replicas 2 --nodes n1,n2", "node", "n1,n2", ""},
		{"volume create v1 --size 1M --replicas 1 --node n1 --node n2", "node", "n2", "only its last value"},
	} {
		f := newFake(t, map[string]any{"POST " + api.PathTokens: api.Token{}, "POST " + api.PathVolumes: api.Volume{}})
		got := f.run(t, "", strings.Fields(c.line)...)
		sent := f.requests()
		if got.code != 0 || sent[len(sent)-1].Body[c.field] != c.want || (got.err == "") != (c.warning == "") ||
			!strings.Contains(got.err, c.warning) {
			t.Errorf("%s: %+v after %+v", c.line, got, sent)
		}
	}
}

func TestWaitAndNoWaitAreOpposites(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{"backup create --wait": "true", "backup create --wait=false": "false",
		"volume scrub --no-wait": "false", "volume scrub --no-wait=false": "true", "volume scrub --wait --no-wait": "error"} {
		c, rest, _ := commandTree().Find(strings.Fields(line))
		if err := c.ParseFlags(rest); err != nil {
			t.Fatal(err)
		}
		err := reconcileWaitFlags(c)
		wait, noWait := c.Flag("wait").Value.String(), c.Flag("no-wait").Value.String()
		if got := either(err != nil, "error", wait); got != want || err == nil && wait == noWait {
			t.Errorf("%s: --wait=%s --no-wait=%s, %v", line, wait, noWait, err)
		}
	}
}

// changesNothing reports whether a command only reads.
func changesNothing(name string) bool {
	words := strings.Fields(name)
	return slices.Contains(strings.Fields("list show status check dump df journals top wait waiters who spaces locks history "+
		"sessions clients events version completion"), words[len(words)-1]) || name == "config export" || name == "fence test"
}

func TestChangingCommandsHaveExamples(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	checkExemptions(t, examples)
	// A shell may pass an example to ssh, pipe it or redirect its output.
	invocation := regexp.MustCompile(`(?m)(?:^ *|\| |ssh \w+ |&& )clusteradm ((?:[^|>&#\n"']|"[^"]*"|'[^']*')*)`)
	var owners, lines []string
	for name, c := range nativeVerbs() {
		if c.Example == "" && !changesNothing(name) {
			t.Errorf("%s has no example", name)
		}
		for _, m := range invocation.FindAllStringSubmatch(strings.ReplaceAll(c.Example, "\\\n", ""), -1) {
			owners, lines = append(owners, name), append(lines, m[1])
		}
	}
	shown := map[string]bool{}
	for i, words := range shellWords(t, lines) {
		c, rest, err := commandTree().Find(words)
		if err == nil {
			err = c.ParseFlags(rest)
		}
		if err == nil {
			err = c.ValidateArgs(c.Flags().Args())
		}
		if err != nil || c.HasSubCommands() {
			t.Errorf("the example %q of %s is not a valid command: %v", lines[i], owners[i], err)
		}
		shown[owners[i]] = shown[owners[i]] || commandName(c) == owners[i]
	}
	for name, c := range nativeVerbs() {
		if c.Example != "" && !shown[name] {
			t.Errorf("no example of %s runs that command", name)
		}
	}
}

func TestVersionFlag(t *testing.T) {
	t.Parallel()
	f := newFake(t, nil)
	if got, want := f.run(t, "", "--version"), f.run(t, "", "version", "--client"); got != want || len(f.requests()) > 0 {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestHelpOfTasksNamesEveryKind(t *testing.T) {
	t.Parallel()
	help, kinds := newFake(t, nil).run(t, "", "task", "list", "--help").out, 0
	for _, text := range sources(t, "../../api/*.go") {
		for _, m := range regexp.MustCompile(`TaskKind = "(.+?)"`).FindAllStringSubmatch(text, -1) {
			kinds++
			if !strings.Contains(help, "\n  "+m[1]+" ") {
				t.Errorf("the help omits the kind %s", m[1])
			}
		}
	}
	if kinds == 0 {
		t.Error("package api declares no kinds of tasks")
	}
}

func TestBackupsAreCompleted(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{"GET " + backupsPath("nas"): api.List[api.Backup]{Items: []api.Backup{{ID: "b1"}}}})
	for _, verb := range []string{"show", "verify", "restore", "remove"} {
		if got := f.run(t, "", "__complete", "backup", verb, "nas", ""); !strings.HasPrefix(got.out, "b1\n") {
			t.Errorf("backup %s: %+v", verb, got)
		}
	}
}

func TestKeepFlagsExplainThatTheyTakeNoAge(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"schedule add backup b --keep 30d", "schedule edit b --keep-weekly 4w"} {
		if got := newFake(t, nil).run(t, "", strings.Fields(line)...); got.code != 2 || !strings.Contains(got.err, "not an age") {
			t.Errorf("%s: %+v", line, got)
		}
	}
}
