package advice

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// plainWord matches characters that mean nothing to a shell. It includes the brackets of an IPv6
// address with a port, because programs split the released join command at its spaces.
const plainWord = `(?:[\pL\p{Nd}_./:=,@%+-]|\[[0-9a-fA-F]*:[0-9a-fA-F:.]+(?:%\w+)?\]:\d)+`

// The parts of a word with control characters. Command substitution drops trailing newlines, so
// those come from the last character of IFS. $'...' would be shorter, but dash does not have it.
const (
	printfStart = `"$(printf '`
	printfEnd   = `')`
	newline     = `${IFS#??}`
)

var (
	plain = regexp.MustCompile(`^` + plainWord + `$`)
	// leadingWord matches a word in one of the three forms that Quote returns.
	leadingWord = regexp.MustCompile(`^(?:(` + plainWord + `)|('[^']*'(?:\\''[^']*')*)|` +
		regexp.QuoteMeta(printfStart) + `([^']*)` + regexp.QuoteMeta(printfEnd) +
		`((?:` + regexp.QuoteMeta(newline) + `)*)")`)
)

// Quote returns text as one word of a POSIX shell command. Ordinary names and placeholders such as
// NAME stay as they are. The result is one line without control characters. An argument cannot
// contain a NUL byte, so that byte becomes a question mark.
func Quote(text string) string {
	text = strings.ReplaceAll(text, "\x00", "?")
	switch {
	case plain.MatchString(text) && !strings.HasSuffix(text, ",") && !endsSentence(text):
		return text
	case printable.Line(text) == text:
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	var b strings.Builder
	body := strings.TrimRight(text, "\n")
	for i, c := range []byte(body) {
		if c < 0x80 && c != '%' && (c != '-' || i > 0) && plain.Match([]byte{c}) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, `\%03o`, c)
		}
	}
	return printfStart + b.String() + printfEnd + strings.Repeat(newline, len(text)-len(body)) + `"`
}

// endsSentence reports whether a reader could take the end of a word for punctuation. The
// directories "." and "..", and an IPv6 address that ends in "::", are clear.
func endsSentence(text string) bool {
	rest := strings.TrimRight(text, ".:")
	return len(text)-len(rest) == 1 && rest != ""
}

// unquote decodes the word at the start of text, and returns the text after it. It accepts only
// what Quote returns.
func unquote(text string) (word, rest string, ok bool) {
	m := leadingWord.FindStringSubmatch(text)
	if m == nil {
		return "", "", false
	}
	quoted := m[0]
	switch {
	case m[1] != "":
		quoted = strings.TrimSuffix(quoted, ",")
		word = quoted
	case m[2] != "":
		word = strings.ReplaceAll(quoted[1:len(quoted)-1], `'\''`, "'")
	default:
		word, _ = strconv.Unquote(`"` + m[3] + `"`) // an invalid escape fails the comparison below
		word += strings.Repeat("\n", len(m[4])/len(newline))
	}
	return word, text[len(quoted):], Quote(word) == quoted
}
