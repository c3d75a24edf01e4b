package printable

import (
	"encoding/json"
	"testing"
	"unicode"
)

func TestLine(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"": "", "iqn.1993-08.org.debian:01:abc": "iqn.1993-08.org.debian:01:abc",
		"Büro 3, 東京 \u00a0№":       "Büro 3, 東京 \u00a0№",
		"a\x1b[31mb\x7f\x00":       "a?[31mb??",
		"a\u009b2Jb\u0085c":        "a?2Jb?c",
		"a\nb\r\tc\u2028d":         "a?b??c?d",
		"a\u202egpj.exe\u2066":     "a?gpj.exe?",
		"a\u200bb\ufeff\U000e0041": "a?b??",
		"a\xffb\x9b":               "a?b?",
	} {
		if got := Line(in); got != want {
			t.Errorf("%q became %q, want %q", in, got, want)
		}
	}
	if got := Text("a\n\tb\r\u009b"); got != "a\n\tb??" {
		t.Errorf("a text of two lines became %q", got)
	}
}

func TestJSONHasTheSameContent(t *testing.T) {
	t.Parallel()
	const name = "a\u009b2J\u202e\U000e0041\u2028b\nc\x1bü"
	b, err := json.MarshalIndent(map[string]string{"name": name}, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	b = JSON(b)
	for _, r := range string(b) {
		if !unicode.IsGraphic(r) && r != '\n' {
			t.Errorf("%U is in the document", r)
		}
	}
	var back map[string]string
	if err := json.Unmarshal(b, &back); err != nil || back["name"] != name {
		t.Errorf("%s is read as %q: %v", b, back["name"], err)
	}
}
