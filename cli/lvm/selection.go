package lvm

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
)

// condition reports whether a row is selected.
type condition func(*row) bool

// selection parses the argument of -S. Terms have the form FIELD OP VALUE. They are joined by "&&"
// or "," (and) and by "||" or "#" (or), grouped by "( )", and negated by "!( )".
type selection struct {
	p     *report
	rest  string
	used  []*field
	depth int
}

// maxNesting limits the nesting of parentheses in a selection.
const maxNesting = 32

// condition parses a selection, and also returns the fields that it uses.
func (p *report) condition(s string) (condition, []*field, error) {
	x := &selection{p: p, rest: s}
	c, err := x.any()
	if err == nil && x.skip() != "" {
		err = fmt.Errorf("unexpected text %q at the end", x.rest)
	}
	return c, x.used, err
}

func (x *selection) skip() string {
	x.rest = strings.TrimLeft(x.rest, " \t")
	return x.rest
}

// take consumes and returns the first of the words that the remaining input starts with, or returns
// "".
func (x *selection) take(words ...string) string {
	x.skip()
	for _, w := range words {
		if strings.HasPrefix(x.rest, w) {
			x.rest = x.rest[len(w):]
			return w
		}
	}
	return ""
}

func (x *selection) any() (condition, error) {
	a, err := x.all()
	for err == nil && x.take("||", "#") != "" {
		var b condition
		first := a
		b, err = x.all()
		a = func(r *row) bool { return first(r) || b(r) }
	}
	return a, err
}

func (x *selection) all() (condition, error) {
	a, err := x.one()
	for err == nil && x.take("&&", ",") != "" {
		var b condition
		first := a
		b, err = x.one()
		a = func(r *row) bool { return first(r) && b(r) }
	}
	return a, err
}

func (x *selection) one() (condition, error) {
	if not := x.take("!(", "("); not != "" {
		if x.depth++; x.depth > maxNesting {
			return nil, fmt.Errorf("parentheses are nested more than %d levels deep", maxNesting)
		}
		c, err := x.any()
		x.depth--
		if err == nil && x.take(")") == "" {
			err = fmt.Errorf("missing closing parenthesis")
		}
		if not == "!(" {
			return func(r *row) bool { return !c(r) }, err
		}
		return c, err
	}
	x.skip()
	end := strings.IndexAny(x.rest, " \t=!<>")
	if end <= 0 {
		return nil, fmt.Errorf("expected FIELD=VALUE, found %q", x.rest)
	}
	f, err := x.p.field(x.rest[:end])
	if err != nil {
		return nil, err
	}
	x.rest, x.used = x.rest[end:], append(x.used, f)
	op := x.take("=~", "!~", "!=", ">=", "<=", "=", ">", "<")
	if op == "" {
		return nil, fmt.Errorf("expected a comparison operator after %s", f.name)
	}
	switch {
	case strings.HasSuffix(op, "~"):
		return x.pattern(f, op)
	case strings.HasSuffix(f.name, "_tags"):
		return x.tags(f, op)
	}
	value, err := x.word(`""''`, ")")
	if err != nil {
		return nil, err
	}
	return compare(f, op, value)
}

// word reads a value. pairs lists the delimiters that may enclose it. An unquoted value also ends
// at any character in stops.
func (x *selection) word(pairs, stops string) (string, error) {
	s := x.skip()
	for i := 0; s != "" && i < len(pairs); i += 2 {
		if s[0] != pairs[i] {
			continue
		}
		value, rest, closed := strings.Cut(s[1:], pairs[i+1:i+2])
		x.rest = rest
		if !closed {
			return "", fmt.Errorf("missing closing delimiter in %s", s)
		}
		return value, nil
	}
	end := strings.IndexAny(s+" ", " \t,#&|"+stops)
	if end == 0 {
		return "", fmt.Errorf("expected a value before %q", s)
	}
	x.rest = s[end:]
	return s[:end], nil
}

// emptyAlternative detects a pattern that matches everything by accident, as "tmp|$EMPTY" does.
var emptyAlternative = regexp.MustCompile(`(^|[(|])([)|]|$)`)

// pattern reads a regular expression. Any kind of bracket around it is a delimiter.
func (x *selection) pattern(f *field, op string) (condition, error) {
	value, err := x.word(`""''(){}[]`, ")")
	if err != nil {
		return nil, err
	}
	if f.right || emptyAlternative.MatchString(value) ||
		x.p.face.changes() && (strings.HasSuffix(f.name, "_tags") || f.name == "lv_time") {
		return nil, fmt.Errorf("%s cannot be compared with the pattern %q", f.name, value)
	}
	matches, err := disks.CompileRegexp(value)
	return func(r *row) bool { return matches(f.get(r).text) == (op == "=~") }, err
}

// compare returns a condition that compares a field with a value. Sizes without a unit are in MiB.
func compare(f *field, op, value string) (condition, error) {
	if !f.right {
		if f.name == "lv_time" {
			return compareTime(f, op, value)
		}
		if op != "=" && op != "!=" {
			return nil, fmt.Errorf("field %s is not numeric: use one of the operators = != =~ !~", f.name)
		}
		if yesOrNo(f.name) && among("0 1 -1", value) {
			return func(r *row) bool { return (binary(f.get(r).text) == value) == (op == "=") }, nil
		}
		return func(r *row) bool { return (f.get(r).text == value) == (op == "=") }, nil
	}

	want, unit, ok := splitSize(value)
	switch {
	case value == "-1" && among("lv_major lv_minor lv_kernel_major lv_kernel_minor", f.name):
		want = -1
	case !ok || unit != 0 && !isSize(f):
		return nil, fmt.Errorf("field %s requires a number, not %q", f.name, value)
	case isSize(f):
		base := 1024.0
		if unit = cmp.Or(unit, 'm'); unit < 'a' { // in a selection, a capital letter means powers of 1000
			base = 1000
		}
		want *= scaleOf(unit|0x20, base)
	}
	return compareRange(f, op, want, want), nil
}

// compareRange compares a field with the range of numbers from first to last. An empty cell
// satisfies only "!=".
func compareRange(f *field, op string, first, last float64) condition {
	return func(r *row) bool {
		c := f.get(r)
		below, above := c.number < first, c.number > last
		if c.text == "" || c.text == unknownValue {
			return op == "!="
		}
		return map[string]bool{"=": !below && !above,
			"!=": below || above, ">": above, "<": below, ">=": !below, "<=": !above}[op]
	}
}

// compareTime compares a time with @SECONDS, or with a whole day, minute or second.
func compareTime(f *field, op, value string) (condition, error) {
	if seconds, ok := strings.CutPrefix(value, "@"); ok {
		n, err := strconv.ParseUint(seconds, 10, 64)
		return compareRange(f, op, float64(n), float64(n)), err
	}
	for layout, length := range map[string]time.Duration{time.DateOnly: 24 * time.Hour, "2006-01-02 15:04": time.Minute,
		time.DateTime: time.Second, "2006-01-02 15:04:05 -0700": time.Second} {
		if t, err := time.ParseInLocation(layout, value, time.Local); err == nil {
			return compareRange(f, op, float64(t.Unix()), float64(t.Add(length).Unix()-1)), nil
		}
	}
	return nil, fmt.Errorf("invalid time %q: expected a value such as \"2026-01-31 12:00\"", value)
}

func isSize(f *field) bool {
	return strings.HasSuffix(f.name, "_size") && f.name != "pvseg_size" ||
		among("vg_free pv_free pv_used seg_start pe_start pv_mda_free vg_mda_free pv_ba_start", f.name)
}

// tags parses a tag list and returns a condition that compares the field's tags with it. {a,b}
// requires both tags, and {a||b} requires one of them. With [a,b], the field must not have any
// other tag. A single tag stands for {tag}, and "" stands for no tags.
func (x *selection) tags(f *field, op string) (condition, error) {
	if op != "=" && op != "!=" {
		return nil, fmt.Errorf("field %s is a list: use the operator = or !=", f.name)
	}
	open := x.take("{", "[")
	closing := map[string]string{"{": "}", "[": "]"}[open]
	var want []string
	var both, either bool
	for more := open == "" || x.take(closing) == ""; more; {
		tag, err := x.word(`""''`, ")"+closing)
		if err != nil {
			return nil, err
		}
		if slices.Contains(want, tag) {
			return nil, fmt.Errorf("the list for %s contains the tag %q twice", f.name, tag)
		}
		want = append(want, tag)
		switch {
		case open == "" || x.take(closing) != "":
			more = false
		case x.take("&&", ",") != "" && !either:
			both = true
		case x.take("||", "#") != "" && !both:
			either = true
		default:
			return nil, fmt.Errorf("the tags in a list must be joined either all with && or all with ||, "+
				"and the list must end with %s", closing)
		}
	}
	empty := len(want) == 0 || slices.Equal(want, []string{""})
	if !empty && slices.Contains(want, "") {
		return nil, fmt.Errorf("the list for %s contains an empty tag", f.name)
	}
	return func(r *row) bool {
		have := list(f.get(r).text)
		common := len(slices.DeleteFunc(slices.Clone(have), func(t string) bool { return !slices.Contains(want, t) }))
		match := either && common > 0 || !slices.ContainsFunc(want, func(t string) bool { return !slices.Contains(have, t) })
		switch {
		case empty:
			match = len(have) == 0
		case open == "[" && !either:
			match = match && common == len(have)
		}
		return match == (op == "=")
	}, nil
}
