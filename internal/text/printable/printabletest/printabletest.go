// Package printabletest provides hostile names for tests and checks that a command prints them
// safely.
package printabletest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"
)

// Foreign is a hostile name. It clears the screen, sets a color, reverses the text direction and
// starts a forged line.
const Foreign = "\x1b[2J\u009b31m\u202e\nforged: line"

// Spoil returns a copy of doc with Foreign appended to every string, except for timestamps and the
// strings in keep.
func Spoil[T any](t testing.TB, doc T, keep ...string) (out T) {
	t.Helper()
	b, err := json.Marshal(doc)
	if err != nil {
		t.Fatal(err)
	}
	var v any
	if err := json.Unmarshal(b, &v); err != nil {
		t.Fatal(err)
	}
	if b, err = json.Marshal(injectForeign(v, keep)); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(b, &out); err != nil {
		t.Fatal(err)
	}
	return out
}

func injectForeign(v any, keep []string) any {
	switch v := v.(type) {
	case string:
		if _, err := time.Parse(time.RFC3339, v); err == nil || slices.Contains(keep, v) {
			return v
		}
		return v + Foreign
	case []any:
		for i := range v {
			v[i] = injectForeign(v[i], keep)
		}
	case map[string]any:
		for k := range v {
			v[k] = injectForeign(v[k], keep)
		}
	}
	return v
}

// Check fails the test if out contains a control character or the forged line. It reports whether
// out contains any text from Foreign.
func Check(t testing.TB, what, out string) bool {
	t.Helper()
	for l := range strings.Lines(out) {
		if strings.HasPrefix(l, "forged") {
			t.Errorf("%s: untrusted text starts a line: %q", what, l)
		}
		for _, r := range strings.TrimSuffix(l, "\n") {
			if !unicode.IsGraphic(r) && r != '\t' {
				t.Errorf("%s: unprintable character %U reaches the terminal: %q", what, r, l)
				break
			}
		}
	}
	return strings.Contains(out, "forged")
}
