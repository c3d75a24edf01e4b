// Package printable sanitizes untrusted text, such as initiator names, target aliases and
// operators' reasons, so that it cannot control a terminal.
//
// It replaces or escapes every character that is not graphic (unicode.IsGraphic). This includes the
// ASCII control characters, the C1 control characters (U+0080 to U+009F, of which U+009B starts a
// command like ESC [), all kinds of line breaks, and characters that change the text direction.
package printable

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Line returns s as a single line, with every non-graphic character replaced by a question mark.
func Line(s string) string { return keep(s, "") }

// Text is like Line, but keeps newlines and tabs.
func Text(s string) string { return keep(s, "\n\t") }

func keep(s, also string) string {
	bad := func(r rune) bool { return !unicode.IsGraphic(r) && !strings.ContainsRune(also, r) }
	if strings.IndexFunc(s, bad) < 0 && utf8.ValidString(s) {
		return s
	}
	return strings.Map(func(r rune) rune {
		if bad(r) {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
}

// JSON returns an equivalent JSON document in which non-graphic characters are escaped. Escapes are
// not possible outside strings, but there JSON contains only spaces and line breaks.
func JSON(doc []byte) []byte {
	return escape(doc, func(r rune) string {
		if high, low := utf16.EncodeRune(r); high != unicode.ReplacementChar {
			return fmt.Sprintf(`\u%04x\u%04x`, high, low)
		}
		return fmt.Sprintf(`\u%04x`, r)
	})
}

// YAML is like JSON for a YAML document. Strings that contain non-graphic characters must be
// double-quoted.
func YAML(doc []byte) []byte {
	return escape(doc, func(r rune) string { return fmt.Sprintf(`\U%08X`, r) })
}

func escape(doc []byte, as func(rune) string) []byte {
	bad := func(r rune) bool { return !unicode.IsGraphic(r) && r != '\n' && r != '\t' }
	if bytes.IndexFunc(doc, bad) < 0 {
		return doc
	}
	var b bytes.Buffer
	for _, r := range string(doc) {
		if bad(r) {
			b.WriteString(as(r))
		} else {
			b.WriteRune(r)
		}
	}
	return b.Bytes()
}
