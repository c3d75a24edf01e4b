package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// selection collects the names of the tests that one command has run or has skipped for their tier.
type selection []string

// observe records the test, if any, that a line of the command's output starts or ends.
func (s *selection) observe(line []byte) {
	var ev struct{ Action, Test string }
	if json.Unmarshal(line, &ev) == nil && ev.Test != "" && ev.Action != "output" {
		*s = append(*s, ev.Test)
	}
}

// check returns an error if one alternative of the -run pattern in argv has selected no test.
// `go test` succeeds in that case, so a renamed test would silently drop out of a list.
func (s selection) check(argv []string) error {
	i := slices.Index(argv, "-run")
	if i < 0 || i+1 == len(argv) {
		return nil
	}
	for _, alternative := range splitPattern(argv[i+1], '|') {
		var levels []*regexp.Regexp
		for _, level := range splitPattern(alternative, '/') {
			re, err := regexp.Compile(strings.ReplaceAll(level, " ", "_"))
			if err != nil {
				return fmt.Errorf("invalid -run pattern: %w", err)
			}
			levels = append(levels, re)
		}
		if !slices.ContainsFunc(s, func(test string) bool { return matches(levels, test) }) {
			return fmt.Errorf("no test matches %q; check the name, the packages and the build tags", alternative)
		}
	}
	return nil
}

// matches reports whether the test has a matching name at each level. A parent that ran only
// to look for matching subtests has too few levels.
func matches(levels []*regexp.Regexp, test string) bool {
	names := strings.Split(test, "/")
	return len(names) >= len(levels) && slices.EqualFunc(levels, names[:len(levels)], (*regexp.Regexp).MatchString)
}

// splitPattern splits a pattern at each separator outside parentheses and character classes.
func splitPattern(pattern string, separator byte) (parts []string) {
	start, depth, inClass := 0, 0, false
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\':
			i++
		case inClass || c == '[':
			inClass = c != ']'
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == separator && depth == 0:
			parts, start = append(parts, pattern[start:i]), i+1
		}
	}
	return append(parts, pattern[start:])
}
