package verbs

import (
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// applyConventions gives c and all commands below it what every command has in common, so that the
// files of the nouns do not repeat it. path is the name of c, or "" for the root.
func (a *app) applyConventions(c *cobra.Command, path string) {
	if !c.DisableFlagParsing { // otherwise the command has the options of another tool
		a.useSharedParsers(c.Flags())
		a.useSharedParsers(c.PersistentFlags())
		addWaitOpposite(c.Flags())
		addFlagSynonyms(c.Flags())
	}
	a.makeRepeatable(c, path)
	if lines := examples[path]; lines != "" {
		prefix := "  " + c.Root().Name() + " "
		c.Example = prefix + strings.ReplaceAll(lines, "\n", "\n"+prefix)
	}
	arrangeHelp(c, path)
	for _, sub := range c.Commands() {
		name := strings.TrimPrefix(path+" "+sub.Name(), " ")
		addVerbSynonyms(sub, name)
		a.applyConventions(sub, name)
	}
}

// removals lists the synonyms of the verb that removes an object.
var removals = []string{"remove", "delete", "rm"}

// verbSynonyms lists the verbs that mean the same. A noun that has one verb of a row accepts the others.
var verbSynonyms = [][]string{{"create", "add"}, {"edit", "set", "change"}, {"list", "ls"}, removals}

// withoutSynonyms has the commands that a guessed verb must not reach, because they do more harm than
// that verb suggests.
var withoutSynonyms = map[string]string{
	"fs edit":           "it rewrites structures on the disk, and changes no setting",
	"sbd create":        "it erases the device",
	"qdisk create":      "it erases the device",
	"pv create":         "it erases the device",
	"vg create":         `it erases devices, and "vg add" would suggest "vg extend"`,
	"host token create": "it invalidates the previous token",
	"fence method set":  "it drops the methods that are not given",
}

func addVerbSynonyms(c *cobra.Command, path string) {
	if c.Name() == "revoke" { // a revocation may detach disks, so a guess only gets a hint
		c.SuggestFor = removals
	}
	for _, row := range verbSynonyms {
		if !slices.Contains(row, c.Name()) || withoutSynonyms[path] != "" {
			continue
		}
		for _, word := range row {
			taken := func(other *cobra.Command) bool { return other.Name() == word || other.HasAlias(word) }
			if !slices.ContainsFunc(c.Parent().Commands(), taken) {
				c.Aliases = append(c.Aliases, word)
			}
		}
	}
}

// flagSynonyms has the other name of each flag whose name differs between commands. If only is not nil,
// it selects the flags that get the synonym.
var flagSynonyms = []struct {
	flag, synonym string
	only          func(*pflag.Flag) bool
}{
	{"node", "nodes", takesList}, {"nodes", "node", nil},
	{"volume", "volumes", takesList}, {"hosts", "host", nil}, {"roles", "role", nil},
	{"ttl", "valid", nil}, {"valid", "ttl", nil}, {"keep", "keep-last", nil},
	{"token", "token-file", nil}, // not the reverse, which would invite a secret on the command line
	{"wait", "max-wait", func(f *pflag.Flag) bool { return f.Value.Type() == "duration" }},
}

// takesList reports whether a flag accepts several comma-separated values.
func takesList(f *pflag.Flag) bool {
	return f.Value.Type() == "stringSlice" || strings.Contains(f.Usage, "comma-separated")
}

func addFlagSynonyms(flags *pflag.FlagSet) {
	names := map[string]string{}
	for _, s := range flagSynonyms {
		if f := flags.Lookup(s.flag); f != nil && flags.Lookup(s.synonym) == nil && (s.only == nil || s.only(f)) {
			names[s.synonym] = s.flag
			f.Usage += " (alias: --" + s.synonym + ")"
		}
	}
	if len(names) == 0 {
		return
	}
	flags.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if flag, isSynonym := names[name]; isSynonym {
			name = flag
		}
		return pflag.NormalizedName(name)
	})
}

func isSwitch(f *pflag.Flag) bool { return f != nil && f.Value.Type() == "bool" }

// addWaitOpposite lets a command with one of the switches --wait and --no-wait accept the other, so that
// a script does not need to know the default.
func addWaitOpposite(flags *pflag.FlagSet) {
	switch wait, noWait := flags.Lookup("wait"), flags.Lookup("no-wait"); {
	case isSwitch(wait) && noWait == nil:
		flags.Bool("no-wait", false, "return without waiting (the default)")
	case isSwitch(noWait) && wait == nil:
		flags.Bool("wait", false, "wait for the end of the operation (the default)")
	}
}

// reconcileWaitFlags sets each of the switches --wait and --no-wait to the opposite of the other.
func reconcileWaitFlags(c *cobra.Command) error {
	given, other := c.Flags().Lookup("wait"), c.Flags().Lookup("no-wait")
	if !isSwitch(given) || !isSwitch(other) {
		return nil
	}
	if other.Changed {
		given, other = other, given
	}
	switch {
	case !given.Changed:
		return nil
	case other.Changed && other.Value.String() == given.Value.String():
		return flagUsage(c, "--wait and --no-wait cannot be used together")
	}
	return other.Value.Set(strconv.FormatBool(given.Value.String() != "true"))
}
