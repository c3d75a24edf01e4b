package tgt

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
)

// usageError is a command line syntax error, in the wording of getopt_long(3).
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usage(format string, a ...any) error { return &usageError{fmt.Sprintf(format, a...)} }

// parseOptions parses args like getopt_long(3). With a usageError, it returns the items that
// precede the problem.
func parseOptions(program string, table []getopt.Option, args []string) ([]getopt.Item, error) {
	items, err := getopt.Parser{Program: program, Options: table}.Parse(args)
	if err != nil {
		return items, usage("%v", err)
	}
	return items, nil
}

// perlopt parses args like Perl's Getopt::Long, which tgt-admin uses. One dash is equivalent to
// two, and short options cannot be combined.
func perlopt(table []getopt.Option, args []string) ([]getopt.Item, error) {
	var out []getopt.Item
	for i := 0; i < len(args); i++ {
		a := args[i]
		if a == "--" {
			for _, o := range args[i+1:] {
				out = append(out, getopt.Item{Arg: o})
			}
			return out, nil
		}
		if len(a) < 2 || a[0] != '-' {
			out = append(out, getopt.Item{Arg: a})
			continue
		}
		name, val, has := strings.Cut(strings.TrimPrefix(a[1:], "-"), "=")
		var hits []getopt.Option
		for _, t := range table {
			if t.Long == name || len(name) == 1 && t.Short == name[0] {
				hits = []getopt.Option{t}
				break
			}
			if name != "" && strings.HasPrefix(t.Long, name) {
				hits = append(hits, t)
			}
		}
		switch {
		case len(hits) == 0:
			return nil, fmt.Errorf("Unknown option: %s", name)
		case len(hits) > 1:
			var names []string
			for _, h := range hits {
				names = append(names, h.Long)
			}
			return nil, fmt.Errorf("Option %s is ambiguous (%s)", name, strings.Join(names, ", "))
		}
		o := hits[0]
		switch {
		case has && o.Mode == getopt.NoArg:
			return nil, fmt.Errorf("Option %s does not take an argument", name)
		case o.Mode == getopt.RequiredArg && !has:
			if i++; i >= len(args) {
				return nil, fmt.Errorf("Option %s requires an argument", name)
			}
			val = args[i]
		}
		out = append(out, getopt.Item{Option: o, Arg: val})
	}
	return out, nil
}
