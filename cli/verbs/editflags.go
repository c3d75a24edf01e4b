package verbs

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// ifGiven returns value if the user has passed the flag, and nil otherwise.
func ifGiven[T any](c *cobra.Command, flag string, value *T) *T {
	if c.Flags().Changed(flag) {
		return value
	}
	return nil
}

// unsetFlag adds the flag --unset to a command that edits an object. An empty value cannot remove a setting,
// because it usually comes from an unset shell variable. The map has the flag that sets each of the settings.
// The returned function validates --unset, and returns the names of the settings to remove.
func unsetFlag(c *cobra.Command, flags map[string]string) func() (map[string]bool, error) {
	known := slices.Sorted(maps.Keys(flags))
	names := c.Flags().StringSlice("unset", nil, "remove this `SETTING`; can be repeated: "+strings.Join(known, ", "))
	_ = c.RegisterFlagCompletionFunc("unset", cobra.FixedCompletions(known, cobra.ShellCompDirectiveNoFileComp)) // the flag exists
	return func() (map[string]bool, error) {
		if emptyName(c, "unset", *names) {
			return nil, flagUsage(c, "--unset must not be empty")
		}
		unset := map[string]bool{}
		for _, name := range *names {
			switch flag := flags[name]; {
			case flag == "":
				return nil, flagUsage(c, fmt.Sprintf("invalid --unset %q: must be one of %s", name, strings.Join(known, ", ")))
			case c.Flags().Changed(flag):
				return nil, flagUsage(c, "--unset "+name+" cannot be combined with --"+flag)
			}
			unset[name] = true
		}
		return unset, nil
	}
}

// orEmpty returns a pointer to an empty text if unset is true, and otherwise value.
func orEmpty(value *string, unset bool) *string {
	if unset {
		return new("")
	}
	return value
}

// orEmptyList is like orEmpty for a list.
func orEmptyList(value *[]string, unset bool) *[]string {
	if unset {
		return &[]string{}
	}
	return value
}

func nothingToEdit(c *cobra.Command) error {
	return flagUsage(c, "no setting was given")
}

// printEdited prints the response to an edit. The argument changed is its field Changed.
func printEdited[T any](a *app, it T, v view[T], changed *bool) error {
	if a.format == "table" || a.format == "wide" {
		fmt.Fprintf(a.Err, "%s %s %s\n", strings.ToLower(v.kind), clean(v.name(it)),
			either(changed != nil && *changed, "was changed", "is unchanged, because it already has these settings"))
	}
	return printOne(a, it, v)
}
