// Package getopt parses the command lines of the compatibility commands by the rules of GNU
// getopt_long(3). Short options can be combined, both --name=value and --name value work, operands
// may appear between options, and "--" ends the options.
package getopt

import (
	"fmt"
	"slices"
	"strings"
)

// ArgMode specifies whether an option takes an argument.
type ArgMode int

// The argument modes.
const (
	NoArg       ArgMode = iota
	RequiredArg         // the argument is attached to the option or is the next word
	OptionalArg         // only an attached argument counts
)

// Option describes an option of a command.
type Option struct {
	Long  string // Long is empty if the option has no long form.
	Short byte   // Short is 0 if the option has no short form.
	Mode  ArgMode
}

// Flag returns an option without an argument.
func Flag(long string, short byte) Option { return Option{long, short, NoArg} }

// Value returns an option that requires an argument.
func Value(long string, short byte) Option { return Option{long, short, RequiredArg} }

// Letters returns the options of a getopt(3) option string, in which "b:" requires an argument and
// "b::" takes an optional argument.
func Letters(spec string) []Option {
	var out []Option
	for _, c := range []byte(spec) {
		if c == ':' {
			out[len(out)-1].Mode++
		} else {
			out = append(out, Option{Short: c})
		}
	}
	return out
}

// Item is an option or an operand from a command line. The Option of an operand is zero.
type Item struct {
	Option
	Arg string
}

// LongMode specifies how a word that starts with two dashes is matched.
type LongMode int

// The ways to match long options.
const (
	LongPrefix LongMode = iota // a name can be abbreviated to a unique prefix
	LongExact                  // a name must be complete
	LongNever                  // the second dash is an unknown short option, as in getopt(3)
)

// Parser holds the syntax of a command.
type Parser struct {
	Program string // Program is the prefix of error messages.
	Options []Option
	Long    LongMode
}

// Parse returns the options and operands in args in their original order. If args is invalid, Parse
// returns the items that precede the problem and an *Error.
func (p Parser) Parse(args []string) ([]Item, error) {
	var out []Item
	for len(args) > 0 {
		if args[0] == "--" {
			for _, operand := range args[1:] {
				out = append(out, Item{Arg: operand})
			}
			break
		}
		items, rest, err := p.Next(args)
		out = append(out, items...)
		if err != nil {
			return out, err
		}
		args = rest
	}
	return out, nil
}

// Next parses the first word of args, which must exist and must not be "--". It also consumes the
// second word if that is an option's argument. It returns at least one item or an *Error.
func (p Parser) Next(args []string) (items []Item, rest []string, err error) {
	word, rest := args[0], args[1:]
	switch {
	case len(word) < 2 || word[0] != '-':
		return []Item{{Arg: word}}, rest, nil
	case word[1] == '-' && p.Long != LongNever:
		return p.long(word[2:], rest)
	}
	for i := 1; i < len(word); i++ {
		k := slices.IndexFunc(p.Options, func(o Option) bool { return o.Short != 0 && o.Short == word[i] })
		if k < 0 {
			return items, rest, &Error{Program: p.Program, Kind: UnknownShort, Option: Option{Short: word[i]}}
		}
		o, arg := p.Options[k], word[i+1:]
		if o.Mode == NoArg {
			items = append(items, Item{Option: o})
			continue
		}
		if arg == "" && o.Mode == RequiredArg {
			if len(rest) == 0 {
				return items, rest, &Error{Program: p.Program, Kind: MissingShortArg, Option: o}
			}
			arg, rest = rest[0], rest[1:]
		}
		return append(items, Item{o, arg}), rest, nil
	}
	return items, rest, nil
}

// long parses a long option. word does not include the dashes.
func (p Parser) long(word string, rest []string) ([]Item, []string, error) {
	name, arg, attached := strings.Cut(word, "=")
	e := &Error{Program: p.Program, Name: name}
	for _, o := range p.Options {
		if o.Long != "" && o.Long == name {
			e.Option, e.Matches = o, []string{name}
			break
		}
		if o.Long != "" && p.Long == LongPrefix && strings.HasPrefix(o.Long, name) {
			e.Option, e.Matches = o, append(e.Matches, o.Long)
		}
	}
	switch o := e.Option; {
	case len(e.Matches) == 0:
		e.Kind = UnknownLong
	case len(e.Matches) > 1:
		e.Kind, e.Option = Ambiguous, Option{}
	case attached && o.Mode == NoArg:
		e.Kind = UnexpectedArg
	case attached || o.Mode != RequiredArg:
		return []Item{{o, arg}}, rest, nil
	case len(rest) == 0:
		e.Kind = MissingLongArg
	default:
		return []Item{{o, rest[0]}}, rest[1:], nil
	}
	return nil, rest, e
}

// ErrorKind identifies what is wrong with a command line.
type ErrorKind int

// The kinds of errors.
const (
	UnknownShort    ErrorKind = iota // no option has the letter
	UnknownLong                      // no option has the name
	Ambiguous                        // several options start with the name
	UnexpectedArg                    // a long option that takes no argument has one
	MissingShortArg                  // a short option that requires an argument has none
	MissingLongArg                   // a long option that requires an argument has none
)

// Error is a syntax error in a command line.
type Error struct {
	Program string
	Kind    ErrorKind
	Option  Option   // Option is the option concerned. For UnknownShort, it has only the letter.
	Name    string   // Name is a long option's name as it was typed.
	Matches []string // Matches lists the long options that Name can stand for.
}

// Error returns the message that glibc prints.
func (e *Error) Error() string {
	switch e.Kind {
	case UnknownShort:
		return fmt.Sprintf("%s: invalid option -- '%c'", e.Program, e.Option.Short)
	case UnknownLong:
		return fmt.Sprintf("%s: unrecognized option '--%s'", e.Program, e.Name)
	case Ambiguous:
		return fmt.Sprintf("%s: option '--%s' is ambiguous; possibilities: '--%s'",
			e.Program, e.Name, strings.Join(e.Matches, "' '--"))
	case UnexpectedArg:
		return fmt.Sprintf("%s: option '--%s' doesn't allow an argument", e.Program, e.Option.Long)
	case MissingShortArg:
		return fmt.Sprintf("%s: option requires an argument -- '%c'", e.Program, e.Option.Short)
	}
	return fmt.Sprintf("%s: option '--%s' requires an argument", e.Program, e.Option.Long)
}
