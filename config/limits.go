package config

import (
	"fmt"
	"strings"
)

// Limits of a TOML file. They are far above what any valid file needs.
const (
	maxTOML      = 256 << 10 // bytes
	maxNesting   = 8         // levels of inline tables and arrays, and parts of a dotted key
	maxKeyLength = 256       // bytes
	maxErrors    = 20        // unknown keys that are reported one by one
)

// checkLimits refuses a text on which the TOML parser would spend a very long time. The parser's
// cost grows with the square of the depth and length of keys. Syntax errors are left to the parser.
func checkLimits(file, text string) error {
	if len(text) > maxTOML {
		return &Error{File: file,
			Msg: fmt.Sprintf("the file is too large: %d bytes, but the limit for TOML is %d KiB", len(text), maxTOML>>10)}
	}
	// length and dots describe the key or value that is being read.
	depth, length, dots, inValue := 0, 0, 0, false
	for i := 0; i < len(text); i++ {
		var problem string
		switch c := text[i]; c {
		case '#':
			comment, _, _ := strings.Cut(text[i:], "\n")
			i += len(comment) - 1
		case '"', '\'':
			n := stringLength(text[i:])
			i, length = i+n-1, length+n
		case '.':
			if dots++; dots >= maxNesting {
				problem = fmt.Sprintf("a key or value has more than %d dotted parts", maxNesting)
			}
		case '[', '{':
			if depth++; depth > maxNesting {
				problem = fmt.Sprintf("tables and arrays are nested more than %d levels deep", maxNesting)
			}
		case '=', ']', '}', ',', '\n':
			if endsKey := c == '=' || c == ']' && !inValue; endsKey && length > maxKeyLength {
				problem = fmt.Sprintf("a key is longer than %d bytes", maxKeyLength)
			}
			if c == ']' || c == '}' {
				depth = max(depth-1, 0)
			}
			length, dots = 0, 0
			inValue = (inValue || c == '=') && (c != '\n' || depth > 0)
		case ' ', '\t':
		default:
			length++
		}
		if problem != "" {
			return &Error{File: file, Line: 1 + strings.Count(text[:i], "\n"), Msg: problem}
		}
	}
	return nil
}

// stringLength returns the length of the TOML string at the start of s, including its quotes.
func stringLength(s string) int {
	quote := s[:1]
	if triple := strings.Repeat(quote, 3); strings.HasPrefix(s, triple) {
		quote = triple
	}
	for i := len(quote); i < len(s); i++ {
		switch {
		case s[i] == '\\' && s[0] == '"':
			i++
		case s[i] == '\n' && len(quote) == 1:
			return i // the string is not closed
		case strings.HasPrefix(s[i:], quote):
			end := i + len(quote)
			for len(quote) == 3 && end < len(s) && s[end] == s[0] { // the content may end with quotes
				end++
			}
			return end
		}
	}
	return len(s)
}
