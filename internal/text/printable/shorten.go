package printable

import (
	"fmt"
	"strings"
)

const (
	maxLine    = 4 << 10  // bytes of one line of a message
	maxMessage = 32 << 10 // bytes of all its lines
	keptAtEnds = 200      // bytes that remain at each end of a text that is too long
)

// Shorten removes the middle of each excessively long line of an error message, and of an
// excessively long message. Such text is nearly always input that the message quotes, and the
// explanation comes before or after it.
func Shorten(message string) string {
	if len(message) <= maxLine {
		return message
	}
	lines := strings.Split(message, "\n")
	for i := range lines {
		lines[i] = omitMiddle(lines[i], maxLine)
	}
	return omitMiddle(strings.Join(lines, "\n"), maxMessage)
}

func omitMiddle(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	head, tail := strings.ToValidUTF8(s[:keptAtEnds], ""), strings.ToValidUTF8(s[len(s)-keptAtEnds:], "")
	return fmt.Sprintf("%s[%d bytes omitted]%s", head, len(s)-len(head)-len(tail), tail)
}
