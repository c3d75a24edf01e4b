package listquery

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// maxTerms limits the terms of a filter, because each term may scan every item completely.
const maxTerms = 16

// term is one condition of a filter.
type term struct {
	steps   []step // empty for the whole item
	match   func(reflect.Value) bool
	negated bool
}

func (q *Query) matches(item reflect.Value) bool {
	for _, t := range q.terms {
		if anyValue(item, t.steps, t.match) == t.negated {
			return false
		}
	}
	return true
}

func parseFilter(item reflect.Type, text string) (terms []term, err error) {
	words, err := split(text, unicode.IsSpace)
	if err != nil {
		return nil, err
	}
	for _, word := range words {
		if word == "" {
			continue
		}
		if len(terms) == maxTerms {
			return nil, fmt.Errorf("the limit is %d terms", maxTerms)
		}
		t, err := parseTerm(item, word)
		if err != nil {
			return nil, fmt.Errorf("term %.80q: %w", word, err)
		}
		terms = append(terms, t)
	}
	return terms, nil
}

// split splits text at the separators that are not within double quotes. The parts keep their quotes.
func split(text string, separator func(rune) bool) (parts []string, err error) {
	start, quoted, escaped := 0, false, false
	for i, r := range text {
		switch {
		case escaped:
			escaped = false
		case quoted && r == '\\':
			escaped = true
		case r == '"':
			quoted = !quoted
		case !quoted && separator(r):
			parts, start = append(parts, text[start:i]), i+len(string(r))
		}
	}
	if quoted {
		return nil, errors.New("a closing double quote is missing")
	}
	return append(parts, text[start:]), nil
}

var (
	quotedText = regexp.MustCompile(`(?s)"(?:[^"\\]|\\.)*"`)
	escape     = regexp.MustCompile(`(?s)\\(.)`)
	comparison = regexp.MustCompile(`(?s)^([A-Za-z][\w./-]*)(!=|>=|<=|[=<>:])(.*)$`)
)

// unquote removes the double quotes and the escapes within them.
func unquote(text string) string {
	return quotedText.ReplaceAllStringFunc(text, func(s string) string {
		return escape.ReplaceAllString(s[1:len(s)-1], "$1")
	})
}

func parseTerm(item reflect.Type, word string) (t term, err error) {
	if word, t.negated = strings.CutPrefix(word, "!"); word == "" {
		return t, errors.New(`a term must follow "!"`)
	}
	parts := comparison.FindStringSubmatch(word)
	if parts == nil {
		t.match = containing(unquote(word))
		return t, nil
	}
	name, operator, value := parts[1], parts[2], parts[3]
	p, err := parsePath(item, name)
	switch {
	case err != nil && operator == ":": // iSCSI names and addresses contain colons
		t.match = containing(unquote(word))
		return t, nil
	case err != nil:
		return t, err
	case value == "":
		return t, errors.New(`the value is missing; write "" for an empty text`)
	}
	t.steps, t.negated = p.steps, t.negated != (operator == "!=")
	typ, _ := element(p.typ)
	switch {
	case operator == ":" && (isObject(typ) || typ.Kind() == reflect.String):
		t.match = containing(unquote(value))
	case isObject(typ):
		err = fmt.Errorf("%s is an object; name one of its fields, as in %s.NAME", name, name)
	case operator == ":", operator == "=", operator == "!=":
		t.match, err = equalTo(typ, value)
	default:
		t.match, err = comparedWith(typ, operator, unquote(value))
	}
	return t, err
}

// containing returns a function that reports whether any text within a value contains the given
// text, in upper or lower case.
func containing(text string) func(reflect.Value) bool {
	text = strings.ToLower(text)
	var contains func(reflect.Value) bool
	contains = func(v reflect.Value) bool {
		switch v.Kind() {
		case reflect.String:
			return strings.Contains(strings.ToLower(v.String()), text)
		case reflect.Pointer, reflect.Interface:
			return contains(v.Elem())
		case reflect.Struct:
			for i := range v.NumField() {
				if f := v.Field(i); f.CanInterface() && contains(f) {
					return true
				}
			}
		case reflect.Slice:
			for i := range v.Len() {
				if contains(v.Index(i)) {
					return true
				}
			}
		case reflect.Map:
			for key, value := range v.Seq2() {
				if contains(key) || contains(value) {
					return true
				}
			}
		}
		return false
	}
	return contains
}

// equalTo returns a function that reports whether a value equals one of the alternatives.
func equalTo(typ reflect.Type, alternatives string) (func(reflect.Value) bool, error) {
	texts, err := split(alternatives, func(r rune) bool { return r == '|' })
	if err != nil {
		return nil, err
	}
	if slices.Contains(texts, "") {
		return nil, errors.New(`a value is missing next to "|"`)
	}
	for i := range texts {
		texts[i] = unquote(texts[i])
	}
	if typ.Kind() == reflect.String {
		return func(v reflect.Value) bool { return slices.Contains(texts, v.String()) }, nil
	}
	numbers := make([]float64, len(texts))
	for i, text := range texts {
		if numbers[i], err = parseNumber(typ, text); err != nil {
			return nil, err
		}
	}
	return func(v reflect.Value) bool { return slices.Contains(numbers, number(v)) }, nil
}

// comparedWith returns a function that applies one of the operators <, <=, > and >= to a value.
func comparedWith(typ reflect.Type, operator, text string) (func(reflect.Value) bool, error) {
	if typ.Kind() == reflect.String || typ.Kind() == reflect.Bool {
		return nil, fmt.Errorf("%s applies only to numbers and times", operator)
	}
	bound, err := parseNumber(typ, text)
	less, equal := operator[0] == '<', len(operator) == 2
	return func(v reflect.Value) bool {
		n := number(v)
		return n == bound && equal || n != bound && n < bound == less
	}, err
}

var quantity = regexp.MustCompile(`^(-?\d+(?:\.\d+)?)(?:([KMGTP])(?:IB)?)?$`)

// parseNumber parses a value of the given type, and returns it in the form that number uses.
func parseNumber(typ reflect.Type, text string) (float64, error) {
	switch {
	case typ.Kind() == reflect.Bool && text == "true":
		return 1, nil
	case typ.Kind() == reflect.Bool && text == "false":
		return 0, nil
	case typ.Kind() == reflect.Bool:
		return 0, errors.New("the value must be true or false")
	case typ == timeType:
		t, err := time.Parse(time.RFC3339Nano, text)
		if err != nil {
			return 0, errors.New("the value must be a time such as 2027-01-31T14:00:00Z")
		}
		return float64(t.UnixMicro()), nil
	case typ == durationType:
		d, err := time.ParseDuration(text)
		if err != nil {
			return 0, errors.New("the value must be a duration such as 1.5s")
		}
		return float64(d), nil
	}
	if parts := quantity.FindStringSubmatch(strings.ToUpper(text)); parts != nil {
		if n, err := strconv.ParseFloat(parts[1], 64); err == nil {
			return math.Ldexp(n, 10*strings.Index(" KMGTP", parts[2])), nil
		}
	}
	return 0, errors.New("the value must be a number such as 512 or 10G")
}
