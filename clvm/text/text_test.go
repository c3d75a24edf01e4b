package text

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// The content of a text survives parsing and printing, with and without indentation. This includes
// unknown settings.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("testdata/vg0.txt")
	if err != nil {
		t.Fatal(err)
	}
	want, err := Parse(string(raw))
	if err != nil {
		t.Fatal(err)
	}
	if v, ok := want.Get("vg0/logical_volumes/str/segment1/stripes"); !ok || len(v.List) != 4 ||
		v.List[2].Str != "pv1" || v.List[1].Int != 3 {
		t.Errorf("stripes: %+v, %v", v, ok)
	}
	if v, _ := want.Get("vg0/future/words"); v.List[0].Str != `a "b" \c` || v.List[1].Str != `\d` ||
		v.List[2].Str != "1.5" {
		t.Errorf("words: %+v", v)
	}
	for _, indent := range []bool{false, true} {
		got, err := Parse(string(Print(want, indent)))
		if d := cmp.Diff(want, got, cmpopts.EquateEmpty()); err != nil || d != "" {
			t.Errorf("%v\n%s", err, d)
		}
	}
}

func TestGetTakesTheLast(t *testing.T) {
	t.Parallel()
	s, err := Parse("devices { filter = [ \"a\" ] dir = \"/dev\" }\ndevices/filter = [ \"r\" ]")
	if err != nil {
		t.Fatal(err)
	}
	if v, _ := s.Get("devices/filter"); v.List[0].Str != "r" {
		t.Error(v)
	}
	if v, ok := s.Get("devices/dir"); !ok || v.Str != "/dev" {
		t.Error(v)
	}
	if _, ok := s.Get("devices/none"); ok {
		t.Error("a setting that nobody has written")
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"a = 1\nb {\n c = 2\n":     "line 4: unterminated section",
		"a = 1\nb 2":               `line 2: expected = or { after "b"`,
		"a = \"x\n":                "line 1: unterminated string",
		"\na = [1, 2":              "line 2: unterminated list",
		"a = 1\n\n}":               "line 3: expected a name, found '}'",
		"a = }":                    "line 1: expected a value, found '}'",
		"a = 1-2":                  `line 1: invalid number "1-2"`,
		"a = 99999999999999999999": "line 1: invalid number \"99999999999999999999\"",
		"a =":                      "line 1: expected a value, found the end",
		strings.Repeat("a { ", 99): "nested more than 32 levels",
	} {
		_, err := Parse(in)
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", in, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	raw, err := os.ReadFile("testdata/vg0.txt")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(string(raw))
	f.Add("a = [ -1, .5, \"\\\"\", 'x\\' ]\x00 b {")
	f.Fuzz(func(t *testing.T, s string) {
		want, err := Parse(s)
		if err != nil {
			return
		}
		got, err := Parse(string(Print(want, len(s)%2 == 0)))
		if d := cmp.Diff(want, got, cmpopts.EquateEmpty()); err != nil || d != "" {
			t.Errorf("%v\n%s", err, d)
		}
	})
}

func BenchmarkParse(b *testing.B) {
	raw, err := os.ReadFile("testdata/vg0.txt")
	if err != nil {
		b.Fatal(err)
	}
	s := strings.Repeat(string(raw), 290<<10/len(raw))
	b.SetBytes(int64(len(s)))
	for b.Loop() {
		if _, err := Parse(s); err != nil {
			b.Fatal(err)
		}
	}
}
