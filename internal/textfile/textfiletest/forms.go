// Package textfiletest generates the variants of a sample file that users, Windows and office
// applications produce, for testing code that reads such files.
package textfiletest

import (
	"encoding/binary"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

// Form is one variant of a sample.
type Form struct {
	Name string
	File []byte
	Why  string // expected part of the error; empty if the file must be accepted
}

// Forms returns the variants of a sample. In the sample's format, comment starts a comment and
// closing ends it. closing is "" if comments run to the end of the line. A variant whose name ends
// in "?" is valid in some formats, so it may be either accepted or rejected with Why.
func Forms(sample, comment, closing string) []Form {
	wide := func(order binary.AppendByteOrder, mark string) []byte {
		var b []byte
		for _, u := range utf16.Encode([]rune(mark + sample)) {
			b = order.AppendUint16(b, u)
		}
		return b
	}
	wider := []byte{0xff, 0xfe, 0, 0}
	for _, r := range sample {
		wider = binary.LittleEndian.AppendUint32(wider, uint32(r))
	}

	lines := strings.SplitAfter(strings.TrimSuffix(sample, "\n"), "\n")
	mixed, blanks := "", ""
	for i, l := range lines {
		l = strings.TrimSuffix(l, "\n")
		mixed += l + []string{"\n", "\r\n"}[i%2]
		blanks += l + " \t\n"
	}
	say := func(words string) string {
		if closing != "" {
			words += " " + closing
		}
		return sample + comment + " " + words + "\n"
	}
	// odd replaces the space after the first word with r, in the last non-comment line that has
	// such a space.
	odd := func(r string) string {
		for i := len(lines) - 1; i >= 0; i-- {
			text := strings.TrimLeft(lines[i], " \t")
			if word, rest, ok := strings.Cut(text, " "); ok && !strings.HasPrefix(text, comment) {
				indent := lines[i][:len(lines[i])-len(text)]
				return strings.Join(lines[:i], "") + indent + word + r + rest + strings.Join(lines[i+1:], "")
			}
		}
		return sample
	}

	text := func(s string) []byte { return []byte(s) }
	return []Form{
		{"byte-order mark", text("\ufeff" + sample), ""},
		{"UTF-16 of Windows", wide(binary.LittleEndian, "\ufeff"), ""},
		{"UTF-16, the other order", wide(binary.BigEndian, "\ufeff"), ""},
		{"UTF-16 without a mark", wide(binary.LittleEndian, ""), ""},
		{"UTF-16 without a mark, the other order", wide(binary.BigEndian, ""), ""},
		{"UTF-32", wider, ""},
		{"line ends of Windows", text(strings.ReplaceAll(sample, "\n", "\r\n")), ""},
		{"line ends of the old Mac", text(strings.ReplaceAll(sample, "\n", "\r")), ""},
		{"two kinds of line ends", text(mixed), ""},
		{"no line end at the end", text(strings.TrimSuffix(sample, "\n")), ""},
		{"empty lines at the end", text(sample + "\n\n  \n"), ""},
		{"blanks at the ends of lines", text(blanks), ""},
		{"the end mark of DOS", text(sample + "\x1a"), ""},
		{"a code fence of Markdown", text("```\n" + sample + "```\n"), ""},
		{"a comment in many scripts", text(say("Büro 3, Архив, 倉庫 👩‍🎨")), ""},
		{"a comment in Windows-1252?", text(say("B\xfcro 3")), "not in UTF-8"},
		{"a blank of a web page?", text(odd("\u00a0")), "blank of a special kind (U+00A0)"},
		{"a tab for a blank", text(odd("\t")), ""},
		{"a NUL", text(sample + "\x00"), "NUL"},
		{"UTF-16 that is cut off", wide(binary.LittleEndian, "\ufeff")[:21], "cut off"},
		{"a spreadsheet", text("PK\x03\x04" + sample), "ZIP archive"},
		{"rich text", text(`{\rtf1\ansi ` + sample + "}"), "RTF"},
		{"a packed file", text("\x1f\x8b\x08" + sample), "gzip"},
	}
}

// Check reads every variant of a sample. Each must either give the same result as the sample or
// fail with the expected explanation.
func Check[T any](t *testing.T, sample, comment, closing string, read func(file []byte) (T, error)) {
	t.Helper()
	want, err := read([]byte(sample))
	if err != nil {
		t.Fatalf("the sample itself: %v", err)
	}
	for _, f := range Forms(sample, comment, closing) {
		got, err := read(f.File)
		switch {
		case err == nil && f.Why != "" && !strings.HasSuffix(f.Name, "?"):
			t.Errorf("%s: it was read", f.Name)
		case err == nil && !reflect.DeepEqual(got, want):
			t.Errorf("%s: it is read as %+v, and the sample as %+v", f.Name, got, want)
		case err != nil && (f.Why == "" || !strings.Contains(err.Error(), f.Why)):
			t.Errorf("%s: %v", f.Name, err)
		}
	}
}
