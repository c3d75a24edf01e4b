package lvm

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
)

// condition tells whether a row is wanted.
type condition func(*row) bool

// selection reads -S: FIELD OP VALUE, joined by && , || # and grouped by !( ).
type selection struct {
	p     *report
	rest  string
	used  []*field
	depth int
}

// maxNesting limits the parentheses of a selection.
const maxNesting = 32

// condition parses a selection, and also returns the fields that it uses.
func (p *report) condition(s string) (condition, []*field, error) {
	x := &selection{p: p, rest: s}
	c, err := x.any()
	if err == nil && x.skip() != "" {
		err = fmt.Errorf("%q is left over", x.rest)
	}
	return c, x.used, err
}

func (x *selection) skip() string {
	x.rest = strings.TrimLeft(x.rest, " \t")
	return x.rest
}

// take reads the first of the words that comes next.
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
			return nil, fmt.Errorf("more than %d parentheses are open", maxNesting)
		}
		c, err := x.any()
		x.depth--
		if err == nil && x.take(")") == "" {
			err = fmt.Errorf("a ) is missing")
		}
		if not == "!(" {
			return func(r *row) bool { return !c(r) }, err
		}
		return c, err
	}
	x.skip()
	end := strings.IndexAny(x.rest, " \t=!<>")
	if end <= 0 {
		return nil, fmt.Errorf("%q where FIELD=VALUE should be", x.rest)
	}
	f, err := x.p.field(x.rest[:end])
	if err != nil {
		return nil, err
	}
	x.rest, x.used = x.rest[end:], append(x.used, f)
	op := x.take("=~", "!~", "!=", ">=", "<=", "=", ">", "<")
	if op == "" {
		return nil, fmt.Errorf("%s is followed by no comparison", f.name)
	}
	value, err := x.value()
	if err != nil {
		return nil, err
	}
	return compare(f, op, value)
}

func (x *selection) value() (string, error) {
	s := x.skip()
	if s == "" {
		return "", fmt.Errorf("a value is missing")
	}
	if i := strings.IndexByte("\"'{[", s[0]); i >= 0 {
		end := strings.IndexByte(s[1:], "\"'}]"[i])
		if end < 0 {
			return "", fmt.Errorf("%s has no end", s)
		}
		x.rest = s[end+2:]
		if i >= 2 {
			return s[:end+2], nil
		}
		return s[1 : end+1], nil
	}
	end := strings.IndexAny(s, " \t,#&|)")
	if end < 0 {
		end = len(s)
	}
	if end == 0 {
		return "", fmt.Errorf("a value is missing before %q", s)
	}
	x.rest = s[end:]
	return s[:end], nil
}

// compare makes a condition. Sizes without a unit are in MiB.
func compare(f *field, op, value string) (condition, error) {
	if strings.HasSuffix(op, "~") {
		if f.right || value == "" {
			return nil, fmt.Errorf("%s cannot be compared with the pattern %q", f.name, value)
		}
		re, err := disks.CompileRegexp(value)
		if err != nil {
			return nil, err
		}
		return func(r *row) bool { return re.MatchString(f.get(r).text) == (op == "=~") }, nil
	}
	if !f.right {
		if strings.HasSuffix(f.name, "_tags") {
			return tags(f, op, value)
		}
		if f.name == "lv_time" {
			return since(f, op, value)
		}
		if op != "=" && op != "!=" {
			return nil, fmt.Errorf("%s is not a number: use = != =~ or !~", f.name)
		}
		if yesOrNo(f.name) && among("0 1 -1", value) {
			return func(r *row) bool { return (binary(f.get(r).text) == value) == (op == "=") }, nil
		}
		return func(r *row) bool { return (f.get(r).text == value) == (op == "=") }, nil
	}

	want, err := strconv.ParseFloat(value, 64)
	if n, unit, ok := splitSize(value); ok && isSize(f) {
		base := 1024.0
		if unit = cmp.Or(unit, 'm'); unit < 'a' { // in a selection, a capital letter means powers of 1000
			base = 1000
		}
		want, err = n*scaleOf(unit|0x20, base), nil
	}
	if err != nil {
		return nil, fmt.Errorf("%s is a number, and %q is not", f.name, value)
	}
	return ordered(f, op, want, want), nil
}

// ordered compares a field with the range of numbers from first to last. An empty cell satisfies only "!=".
func ordered(f *field, op string, first, last float64) condition {
	return func(r *row) bool {
		c := f.get(r)
		below, above := c.number < first, c.number > last
		if c.text == "" || c.text == notKnown {
			return op == "!="
		}
		return map[string]bool{"=": !below && !above, "!=": below || above, ">": above, "<": below, ">=": !below, "<=": !above}[op]
	}
}

// since compares a time with @SECONDS, or with the whole of a day, a minute or a second.
func since(f *field, op, value string) (condition, error) {
	if seconds, ok := strings.CutPrefix(value, "@"); ok {
		n, err := strconv.ParseInt(seconds, 10, 64)
		return ordered(f, op, float64(n), float64(n)), err
	}
	for layout, length := range map[string]time.Duration{time.DateOnly: 24 * time.Hour, "2006-01-02 15:04": time.Minute,
		time.DateTime: time.Second, "2006-01-02 15:04:05 -0700": time.Second} {
		if t, err := time.ParseInLocation(layout, value, time.Local); err == nil {
			return ordered(f, op, float64(t.Unix()), float64(t.Add(length).Unix()-1)), nil
		}
	}
	return nil, fmt.Errorf("%q is not a time: write \"2026-01-31 12:00\"", value)
}

func isSize(f *field) bool {
	return strings.HasSuffix(f.name, "_size") && f.name != "pvseg_size" ||
		among("vg_free pv_free pv_used seg_start pe_start pv_mda_free vg_mda_free pv_ba_start", f.name)
}

// tags compares sets: [a,b] are all of them, {a,b} are among them, {a#b} are some of them.
func tags(f *field, op, value string) (condition, error) {
	if op != "=" && op != "!=" {
		return nil, fmt.Errorf("%s is a list: use = or !=", f.name)
	}
	inner := strings.Trim(value, "{}[]")
	some := strings.ContainsAny(inner, "#|")
	want := strings.FieldsFunc(inner, func(c rune) bool { return strings.ContainsRune(",#|& \"", c) })
	slices.Sort(want)
	return func(r *row) bool {
		have := strings.Split(f.get(r).text, ",")
		in := func(t string) bool { return slices.Contains(have, t) }
		match := !slices.ContainsFunc(want, func(t string) bool { return !in(t) })
		switch {
		case some && strings.HasPrefix(value, "["):
			match = len(have) == 1 && slices.ContainsFunc(want, in)
		case some:
			match = slices.ContainsFunc(want, in)
		case strings.HasPrefix(value, "["), len(want) == 0:
			match = f.get(r).text == strings.Join(want, ",")
		}
		return match == (op == "=")
	}, nil
}
