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
		{"UTF-16LE", wide(binary.LittleEndian, "\ufeff"), ""},
		{"UTF-16BE", wide(binary.BigEndian, "\ufeff"), ""},
		{"UTF-16LE without a byte-order mark", wide(binary.LittleEndian, ""), ""},
		{"UTF-16BE without a byte-order mark", wide(binary.BigEndian, ""), ""},
		{"UTF-32", wider, ""},
		{"CRLF line endings", text(strings.ReplaceAll(sample, "\n", "\r\n")), ""},
		{"CR line endings", text(strings.ReplaceAll(sample, "\n", "\r")), ""},
		{"mixed line endings", text(mixed), ""},
		{"no final newline", text(strings.TrimSuffix(sample, "\n")), ""},
		{"empty lines at the end", text(sample + "\n\n  \n"), ""},
		{"trailing spaces", text(blanks), ""},
		{"DOS end-of-file marker", text(sample + "\x1a"), ""},
		{"Markdown code fence", text("```\n" + sample + "```\n"), ""},
		{"a comment in many scripts", text(say("Büro 3, Архив, 倉庫 👩‍🎨")), ""},
		{"a comment in Windows-1252?", text(say("B\xfcro 3")), "not valid UTF-8"},
		{"a non-breaking space?", text(odd("\u00a0")), "non-ASCII space (U+00A0)"},
		{"a tab instead of a space", text(odd("\t")), ""},
		{"a NUL", text(sample + "\x00"), "NUL"},
		{"truncated UTF-16", wide(binary.LittleEndian, "\ufeff")[:21], "truncated"},
		{"a spreadsheet", text("PK\x03\x04" + sample), "ZIP archive"},
		{"rich text", text(`{\rtf1\ansi ` + sample + "}"), "RTF"},
		{"a compressed file", text("\x1f\x8b\x08" + sample), "gzip"},
	}
}

// Check reads every variant of a sample. Each must either give the same result as the sample or
// fail with the expected explanation.
func Check[T any](t *testing.T, sample, comment, closing string, read func(file []byte) (T, error)) {
	t.Helper()
	want, err := read([]byte(sample))
	if err != nil {
		t.Fatalf("read the unmodified sample: %v", err)
	}
	for _, f := range Forms(sample, comment, closing) {
		got, err := read(f.File)
		switch {
		case err == nil && f.Why != "" && !strings.HasSuffix(f.Name, "?"):
			t.Errorf("%s: the file was accepted, want an error", f.Name)
		case err == nil && !reflect.DeepEqual(got, want):
			t.Errorf("%s: got %+v, want %+v", f.Name, got, want)
		case err != nil && (f.Why == "" || !strings.Contains(err.Error(), f.Why)):
			t.Errorf("%s: %v", f.Name, err)
		}
	}
}
