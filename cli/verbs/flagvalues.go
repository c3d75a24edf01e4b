package verbs

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
)

// parsedValue passes the text of a flag through a shared parser before the flag's own value gets it.
type parsedValue struct {
	pflag.Value
	// rewrite returns the text in the notation of pflag, and a warning about it or "".
	rewrite func(text string) (canonical, warning string, err error)
	warn    func(warning string)
}

// Set implements pflag.Value.
func (v *parsedValue) Set(text string) error {
	canonical, warning, err := v.rewrite(text)
	if err != nil {
		return err
	}
	if warning != "" {
		v.warn(warning)
	}
	return v.Value.Set(canonical)
}

// useSharedParsers makes all flags that take a duration or a number accept the same forms.
func (a *app) useSharedParsers(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		v := &parsedValue{Value: f.Value, warn: func(text string) { a.flagWarnings = append(a.flagWarnings, "--"+f.Name+" "+text) }}
		switch kind := f.Value.Type(); {
		case kind == "duration":
			v.rewrite = rewriteDuration
		case kind == "int" && strings.HasPrefix(f.Name, "keep"):
			v.rewrite = rewriteKeep
		case kind == "int", kind == "int64":
			v.rewrite = rewriteInteger
		case kind == "string" && takesList(f):
			v.rewrite = func(text string) (string, string, error) {
				return text, either(f.Changed, "is repeated, and only its last value is used; separate the values with commas", ""), nil
			}
		default:
			return
		}
		f.Value = v
		if f.DefValue == "0s" { // the help omits only this spelling of a zero default
			f.DefValue = "0"
		}
	})
}

func rewriteDuration(text string) (canonical, warning string, err error) {
	d, err := quantity.Duration(text)
	if quantity.MayMeanMonths(text) {
		warning = fmt.Sprintf("%s is read as %s, because M means minutes; write months as days, such as 90d", text, span(d))
	}
	return d.String(), warning, err
}

// rewriteInteger reads a number with a leading zero as decimal, where pflag would read it as octal.
// It warns if that changes the value, because a script may have relied on the old reading.
func rewriteInteger(text string) (canonical, warning string, err error) {
	n, err := quantity.Integer(text, math.MinInt, math.MaxInt)
	if octal, refused := strconv.ParseInt(text, 0, 64); err == nil && refused == nil && octal != n {
		warning = fmt.Sprintf("%s is read as %d, but release 0.4.0 and older read it as %d; omit the leading zero",
			text, n, octal)
	}
	return strconv.FormatInt(n, 10), warning, err
}

// parseNumber parses an argument that is a whole number between least and most.
func parseNumber(text string, least, most int) (int, error) {
	n, err := quantity.Integer(text, int64(least), int64(most))
	return int(n), err
}

// periodFlag is a pflag.Value for a duration above 0. It is 0 if the flag is not given.
type periodFlag time.Duration

// Type implements pflag.Value.
func (*periodFlag) Type() string { return "duration" }

// String implements pflag.Value.
func (f *periodFlag) String() string { return either(*f == 0, "", time.Duration(*f).String()) }

// Set implements pflag.Value.
func (f *periodFlag) Set(text string) error {
	d, err := quantity.Duration(text)
	if err == nil && d <= 0 {
		err = errors.New("must be a positive duration such as 20s, 12h or 7d")
	}
	*f = periodFlag(d)
	return err
}
