// Package textfile reads text files that may have been saved by editors on other systems, sent by
// mail or copied from a web page. All hand-written input files are read through it, so that every
// file format accepts the same encodings.
//
// The package handles only encodings and line endings. It does not parse the content.
package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// binaryFormats lists the magic numbers of common non-text files, with a description for the error
// message.
var binaryFormats = []struct{ begin, what string }{
	{"PK\x03\x04", "a ZIP archive, such as a word processor document or a spreadsheet"},
	{"\xd0\xcf\x11\xe0", "an office document"},
	{`{\rtf`, "a rich text (RTF) document"},
	{"%PDF", "a PDF document"},
	{"\x1f\x8b", "gzip-compressed data"},
	{"BZh", "bzip2-compressed data"},
	{"\xfd7zXZ", "xz-compressed data"},
	{"\x28\xb5\x2f\xfd", "zstd-compressed data"},
}

// Error describes why input cannot be read as text.
type Error struct {
	Line int // 0 if the error concerns the whole file
	Why  string
}

// Error returns only the reason. Callers prefix the file name and line number.
func (e *Error) Error() string { return e.Why }

// Decode returns the text of a file. It removes a byte-order mark, converts UTF-16 and UTF-32 to
// UTF-8, and converts line endings to "\n". Line numbers are preserved. Invalid UTF-8 bytes are
// kept, because a path may contain them. Cause reports such bytes if a parser rejects their line.
//
// The error is an *Error.
func Decode(b []byte) (string, error) {
	for _, o := range binaryFormats {
		if bytes.HasPrefix(b, []byte(o.begin)) {
			return "", &Error{Why: "this is " + o.what + ", not a text file: save it as plain text"}
		}
	}
	text, err := unicodeText(b)
	if err != nil {
		return "", err
	}
	text = strings.ReplaceAll(text, "\r\n", "\n")
	text = strings.ReplaceAll(text, "\r", "\n")
	text = strings.TrimSuffix(text, "\x1a") // DOS end-of-file marker
	if before, _, nul := strings.Cut(text, "\x00"); nul {
		return "", &Error{lineOf(before), "the file contains a NUL byte: save it again as plain text"}
	}
	return stripCodeFence(text), nil
}

// lineOf returns the line number at the end of the text before.
func lineOf(before string) int { return 1 + strings.Count(before, "\n") }

// unicodeText decodes UTF-16 and UTF-32. Input without a byte-order mark is treated as UTF-16 if
// every other byte is NUL, as in any UTF-16 text that is mostly ASCII.
func unicodeText(b []byte) (string, error) {
	var order binary.ByteOrder = binary.LittleEndian
	wide := 2
	switch {
	case bytes.HasPrefix(b, []byte("\xef\xbb\xbf")):
		return string(b[3:]), nil
	case bytes.HasPrefix(b, []byte{0xff, 0xfe, 0, 0}):
		b, wide = b[4:], 4
	case bytes.HasPrefix(b, []byte{0, 0, 0xfe, 0xff}):
		b, wide, order = b[4:], 4, binary.BigEndian
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}):
		b = b[2:]
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}):
		b, order = b[2:], binary.BigEndian
	case alternate(b, 1):
	case alternate(b, 0):
		order = binary.BigEndian
	default:
		return string(b), nil
	}
	if len(b)%wide != 0 {
		return "", &Error{Why: fmt.Sprintf("the file is UTF-%d and its last character is truncated: "+
			"save it again as UTF-8", 8*wide)}
	}

	var out strings.Builder
	for i := 0; i < len(b); i += wide {
		r := rune(0)
		if wide == 4 {
			r = rune(order.Uint32(b[i:]))
		} else if r = rune(order.Uint16(b[i:])); utf16.IsSurrogate(r) && i+4 <= len(b) {
			r = utf16.DecodeRune(r, rune(order.Uint16(b[i+2:])))
			i += 2
		}
		if !utf8.ValidRune(r) || r == utf8.RuneError {
			return "", &Error{lineOf(out.String()),
				fmt.Sprintf("the file contains invalid UTF-%d: save it again as UTF-8", 8*wide)}
		}
		out.WriteRune(r)
	}
	return out.String(), nil
}

// alternate reports whether the start of b has NUL bytes at most of its odd (odd = 1) or even (odd
// = 0) positions, and at no other position.
func alternate(b []byte, odd int) bool {
	b = b[:min(len(b), 1024)]
	nul := 0
	for i, c := range b {
		switch {
		case c == 0 && i%2 != odd:
			return false
		case c == 0:
			nul++
		}
	}
	return len(b) >= 4 && nul*4 > len(b)
}

// stripCodeFence blanks the ``` lines around text that was copied from a Markdown page.
func stripCodeFence(text string) string {
	if !strings.HasPrefix(strings.TrimSpace(text), "```") {
		return text
	}
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		if strings.HasPrefix(strings.TrimSpace(l), "```") {
			lines[i] = ""
		}
	}
	return strings.Join(lines, "\n")
}

// Line returns the single line of a file that holds one value, such as a secret or a token. It
// removes the line ending and any blank lines around the value, and undoes any byte-order mark and
// encoding that an editor or a Windows shell added. Spaces in the value's own line are kept.
func Line(b []byte) ([]byte, error) {
	for _, mark := range []string{"\xef\xbb\xbf", "\xff\xfe", "\xfe\xff"} {
		if !bytes.HasPrefix(b, []byte(mark)) {
			continue
		}
		text, err := unicodeText(b)
		if err != nil {
			return nil, err
		}
		b = []byte(text)
		break
	}
	b = bytes.TrimRight(b, "\r\n")
	if !bytes.ContainsRune(b, '\n') {
		return b, nil
	}
	lines := slices.DeleteFunc(bytes.Split(b, []byte("\n")), func(line []byte) bool { return len(bytes.TrimSpace(line)) == 0 })
	switch len(lines) {
	case 0:
		return nil, nil
	case 1:
		return bytes.TrimRight(lines[0], "\r"), nil
	}
	return nil, ErrLines
}

// ErrLines is returned by Line for a file with more than one line that is not blank.
var ErrLines = errors.New("the file has more than one line")

// Cause describes a problem in a line that is hard to see on a screen, such as a non-breaking
// space. It returns "" if there is none. Call it for a line that a parser has rejected.
func Cause(text string, line int) string {
	lines := strings.Split(text, "\n")
	if line < 1 || line > len(lines) {
		return ""
	}
	for i, r := range lines[line-1] {
		switch {
		case r == utf8.RuneError && !strings.HasPrefix(lines[line-1][i:], "\ufffd"):
			return fmt.Sprintf("the line is not valid UTF-8 (byte %#x): save the file as UTF-8", lines[line-1][i])
		case strings.ContainsRune("“”„‟«»″", r):
			return fmt.Sprintf("the line contains a typographic quotation mark (%U): "+
				"replace it with an ASCII quotation mark", r)
		case strings.ContainsRune("‘’‚‛′", r):
			return fmt.Sprintf("the line contains a typographic apostrophe (%U): replace it with an ASCII apostrophe", r)
		case r > 0x7f && unicode.IsSpace(r), r == '\ufeff', r == '\u200b':
			return fmt.Sprintf("the line contains a non-ASCII space (%U), perhaps copied from a web page: "+
				"replace it with a normal space", r)
		case r < ' ' && r != '\t', r == 0x7f:
			return fmt.Sprintf("the line contains a control character (%U): remove it", r)
		}
	}
	return ""
}

// WithCause appends to a parser's error message any problem that Cause finds in the rejected line.
func WithCause(why, text string, line int) string {
	if c := Cause(text, line); c != "" {
		return why + "; " + c
	}
	return why
}
