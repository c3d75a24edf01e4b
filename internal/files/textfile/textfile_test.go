package textfile_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile/textfiletest"
)

func TestForms(t *testing.T) {
	t.Parallel()
	textfiletest.Check(t, "# a sample\nkey value\nother  word of \"three\"\n", "#", "", func(file []byte) (string, error) {
		text, err := textfile.Decode(file)
		// Like a parser, split words at any whitespace and ignore comments.
		words := ""
		for l := range strings.Lines(text) {
			if !strings.HasPrefix(l, "#") && strings.TrimSpace(l) != "" {
				words += strings.Join(strings.Fields(l), " ") + "\n"
			}
		}
		return words, err
	})
}

func TestLinesKeepTheirNumbers(t *testing.T) {
	t.Parallel()
	for _, s := range []string{"a\r\n\r\nb\r\n", "a\r\rb", "\xff\xfea\x00\r\x00\n\x00\n\x00b\x00", "```toml\n\nb\n```"} {
		text, err := textfile.Decode([]byte(s))
		if lines := strings.Split(text, "\n"); err != nil || len(lines) < 3 || lines[2] != "b" {
			t.Errorf("%q: %q, %v", s, lines, err)
		}
	}
	var e *textfile.Error
	if _, err := textfile.Decode([]byte("a\r\nb\x00")); !errors.As(err, &e) || e.Line != 2 {
		t.Errorf("a NUL in line 2: %v", err)
	}
	_, err := textfile.Decode([]byte("\xff\xfea\x00\n\x00\x00\xdca\x00"))
	if !errors.As(err, &e) || e.Line != 2 || !strings.Contains(e.Why, "invalid UTF-16") {
		t.Errorf("half a character in line 2: %v", err)
	}
}

func TestCause(t *testing.T) {
	t.Parallel()
	text := "plain 'text' \"here\"\ta\nname\u00a0= 1\nname = “x”\nname = ‘x’\nB\xfcro\nB\ufffdro\n\x1b[1mx\n"
	for line, want := range []string{"", "", "(U+00A0)", "quotation mark (U+201C)", "apostrophe (U+2018)",
		"not valid UTF-8 (byte 0xfc)", "", "control character (U+001B)", "", ""} {
		if got := textfile.Cause(text, line); got != want && (want == "" || !strings.Contains(got, want)) {
			t.Errorf("line %d: %q, want %q", line, got, want)
		}
	}
	if got := textfile.WithCause("no value", text, 2); !strings.HasPrefix(got, "no value; the line contains a non-ASCII space") {
		t.Error(got)
	}
}

// A secret's file holds the secret and an optional line ending. A byte-order mark added by Windows
// is not part of the secret.
func TestLine(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"s3cret": "s3cret", "s3cret\n": "s3cret", "s3cret\r\n": "s3cret", "s3cret\n\n": "s3cret",
		" s\xfc \n": " s\xfc ", "": "",
		"s3cret\n  \n": "s3cret", "\n\t\r\n s3cret \r\n \r\n": " s3cret ", " \n \n": "", "\xff\xfea\x00\n\x00 \x00": "a",
		"\ufeffs3cret\r\n": "s3cret", "\xff\xfes\x003\x00\r\x00\n\x00": "s3", "\xfe\xff\x00s\x003": "s3", "a\x00b": "a\x00b",
	} {
		if got, err := textfile.Line([]byte(in)); err != nil || string(got) != want {
			t.Errorf("%q: %q, %v, want %q", in, got, err, want)
		}
	}
	for _, in := range []string{"a\nb", "a\n \nb", "\xff\xfea\x00\n\x00b\x00"} {
		if _, err := textfile.Line([]byte(in)); !errors.Is(err, textfile.ErrLines) {
			t.Errorf("%q: %v", in, err)
		}
	}
	if _, err := textfile.Line([]byte("\xff\xfea")); err == nil {
		t.Error("half a character was read")
	}
}
