// Package mountopt parses lists of mount options.
package mountopt

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Split splits a list of mount options at its commas. Like mount(8) and the kernel, it does not split
// inside double quotes, which an SELinux context with several categories needs.
func Split(list string) (options []string) {
	start, quoted := 0, false
	for i, c := range list {
		switch {
		case c == '"':
			quoted = !quoted
		case c == ',' && !quoted:
			options, start = append(options, list[start:i]), i+1
		}
	}
	return append(options, list[start:])
}

var (
	contextOption = regexp.MustCompile(`^(fs|def|root)?context=`)
	// categories matches what follows a comma in an SELinux level, such as "c2" or "c4.c7".
	categories = regexp.MustCompile(`^c[0-9]+(\.c[0-9]+)?(-s[0-9].*)?$`)
)

// CheckContexts returns an error if an SELinux context in a list of mount options is not quoted
// correctly. The usual cause is a shell that has removed the quotation marks.
func CheckContexts(list string) error {
	options := Split(list)
	for i, option := range options {
		switch {
		case !contextOption.MatchString(option):
		case strings.Count(option, `"`)%2 != 0:
			return fmt.Errorf("invalid mount option %.100q: the closing quotation mark is missing", option)
		case i+1 < len(options) && categories.MatchString(options[i+1]):
			return fmt.Errorf("invalid mount option %.100q: an SELinux context with a comma needs double quotes that "+
				`the shell does not remove, as in 'context="USER:ROLE:TYPE:s0:c1,c2"'`, option+","+options[i+1])
		}
	}
	return nil
}

// WithoutContexts returns a list of mount options without its SELinux contexts.
func WithoutContexts(list string) string {
	return strings.Join(slices.DeleteFunc(Split(list), contextOption.MatchString), ",")
}
